// Tikv runs `quorate bench` on a stand-in for TiKV, raw and in transactions, under both versions of the API.
//
//	go run . -binary QUORATE -etcd HOST:PORT -book COMMANDS
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"time"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/tikvrpc"
)

const patience = 2 * time.Minute

var (
	binary = flag.String("binary", "", "the quorate binary")
	etcd   = flag.String("etcd", "", "an endpoint that speaks etcd's API, to compare with")
	book   = flag.String("book", "", "the book's commands, which find the clusters in $PD and $ETCD")

	schemes = map[tikv.Mode]string{tikv.ModeRaw: "tikv://", tikv.ModeTxn: "tikv+txn://"}
	// What all kinds of load together must have called.
	calls = map[tikv.Mode][]tikvrpc.CmdType{
		tikv.ModeRaw: {tikvrpc.CmdRawGet, tikvrpc.CmdRawPut, tikvrpc.CmdRawBatchPut, tikvrpc.CmdRawScan, tikvrpc.CmdRawCompareAndSwap},
		tikv.ModeTxn: {tikvrpc.CmdGet, tikvrpc.CmdScan, tikvrpc.CmdPrewrite, tikvrpc.CmdCommit},
	}
)

func main() {
	flag.Parse()
	for _, version := range []kvrpcpb.APIVersion{kvrpcpb.APIVersion_V1, kvrpcpb.APIVersion_V2} {
		for mode := range schemes {
			s := start(version)
			// Right before and behind the prefix, and behind a region that holds nothing.
			s.split(s.codec(mode).EncodeRegionKey([]byte("/")))
			neighbours := []string{"/mine/1", "/quorate-bench.", "/quorate-bench0"}
			for _, name := range neighbours {
				s.plant(mode, name, name != "/quorate-bench0")
			}
			s.runsEveryLoad(mode)
			s.refusesHarm(mode)
			s.cleansUpWhenInterrupted(mode)
			s.stopWith(len(neighbours))
			if s.count(tikvrpc.CmdBatchRollback) > 0 {
				log.Fatal("a transaction was cut off, or somebody's lock was rolled back")
			}
			fmt.Printf("%s %v: %d requests, %d refused for their region\n", schemes[mode], version, s.requests, s.refused)
		}
	}
	refusesBothModesAtOnce()
	refusesWhereOnlyLocksAre()
	cleansUpWhenConnectionsBreak()
	sparesPDWhenStoresAreBusy()
	noticesWrongAnswers()
	comparesWithEtcd()
}

func (s *standIn) runsEveryLoad(mode tikv.Mode) {
	// The first endpoint is dead, and the second does not lead. Eight clients collide on twenty keys.
	bench(true, `retries \| [1-9]`, "--endpoints", schemes[mode]+"127.0.0.1:1,"+s.follower,
		"--load=mixed,clients=8,keys=20", "--load=mixed,clients=8,keys=1000,span=300", "--load=swap,clients=8,keys=1")
	for _, call := range calls[mode] {
		if s.count(call) == 0 {
			log.Fatalf("no %v was served", call)
		}
	}
}

// cleansUpWhenInterrupted has writes take longer than the clearing away does.
func (s *standIn) cleansUpWhenInterrupted(mode tikv.Mode) {
	const clients = 50
	queued := 0
	s.locked(func() { s.writeDelay, s.queued = 300*time.Millisecond, 0 })
	run := exec.Command(*binary, "bench", "it="+schemes[mode]+s.leader, "--seconds=60", fmt.Sprint("--load=put,keys=100,clients=", clients))
	check(run.Start())
	for begun := time.Now(); queued < clients; time.Sleep(time.Millisecond) {
		if time.Since(begun) > patience {
			log.Fatal("no puts came")
		}
		s.locked(func() { queued = s.queued })
	}
	check(run.Process.Signal(os.Interrupt))
	if run.Wait() == nil {
		log.Fatal("an interrupted run has succeeded")
	}
}

func (s *standIn) refusesHarm(mode tikv.Mode) {
	bench(false, "/mine/ has keys", "it="+schemes[mode]+s.leader, "--prefix=/mine/")
	other := "it=" + schemes[tikv.ModeRaw+tikv.ModeTxn-mode] + s.leader
	if s.version == kvrpcpb.APIVersion_V1 {
		bench(false, "keys of both kinds damage it: name it by "+regexp.QuoteMeta(schemes[mode]), other)
	} else {
		bench(true, "operations / s", other, "--prefix=/mine/", "--load=put,clients=2,keys=5")
	}
}

func refusesBothModesAtOnce() {
	s := start(kvrpcpb.APIVersion_V1)
	bench(false, "holds raw keys", "raw=tikv://"+s.leader, "txn=tikv+txn://"+s.leader, "--load=get,clients=1,keys=5,rate=5")
	s.stopWith(0)
	if s.count(tikvrpc.CmdPrewrite) > 0 {
		log.Fatal("keys of both kinds were written")
	}
}

func refusesWhereOnlyLocksAre() {
	s := start(kvrpcpb.APIVersion_V1)
	s.model.MvccStore.(rawTables).RawPut(families["lock"], []byte("key"), []byte("lock"))
	bench(false, "holds keys of transactions", "it=tikv://"+s.leader)
	s.stopWith(1)
}

// cleansUpWhenConnectionsBreak leaves locks behind, and fails the first attempts to clear them away.
func cleansUpWhenConnectionsBreak() {
	s := start(kvrpcpb.APIVersion_V1)
	s.dies = true
	bench(false, "the connection broke", "it=tikv+txn://"+s.leader, "--load=put,keys=50")
	s.stopWith(0)
	if s.count(tikvrpc.CmdBatchRollback) == 0 {
		log.Fatal("no lock was left to roll back")
	}
}

func sparesPDWhenStoresAreBusy() {
	s := start(kvrpcpb.APIVersion_V1)
	s.isCalm, s.busyPuts = true, 200
	bench(true, `retries \| 200 `, "it=tikv://"+s.leader, "--load=put,clients=100,keys=50")
	s.stopWith(0)
	if s.located > 10 {
		log.Fatalf("PD was asked %d times for the only region", s.located)
	}
}

func noticesWrongAnswers() {
	s := start(kvrpcpb.APIVersion_V1)
	defer s.stop()
	s.lie = []byte("lie")
	for load, words := range map[string]string{"get": "a value has 3 bytes", "get,span=9": "a range of 9 keys has", "swap": "another value"} {
		bench(false, words, "it=tikv://"+s.leader, "--load="+load+",keys=50,clients=2")
	}
}

func comparesWithEtcd() {
	s := start(kvrpcpb.APIVersion_V1)
	defer s.stop()
	shell := exec.Command("timeout", fmt.Sprint(patience.Seconds()), "bash", "-ec", `quorate() { "$BINARY" "$@"; }; `+*book)
	shell.Env = append(os.Environ(), "PD="+s.leader, "ETCD="+*etcd, "BINARY="+*binary)
	if said, err := shell.CombinedOutput(); err != nil || !regexp.MustCompile(`operations / s( \| \d\S*){3}`).Match(said) {
		log.Fatalf("the book's commands compare nothing: %v\n%s", err, said)
	}
	bench(false, "does not answer as TiKV's placement driver", "tikv=tikv://"+*etcd)
	check(exec.Command(*binary, "ctl", "--endpoints", *etcd, "put", "/pd/cluster_id", "7").Run())
	bench(false, "put tikv:// before", "forgotten="+*etcd)
	bench(false, "watch is not for TiKV", "etcd="+*etcd, "tikv=tikv://"+s.leader, "--load=watch")
}

// bench runs one round of a second, which has to end so and to say such words.
func bench(succeeds bool, words string, arguments ...string) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	said, err := exec.CommandContext(ctx, *binary, append([]string{"bench", "--rounds=1", "--seconds=1"}, arguments...)...).CombinedOutput()
	if (err == nil) != succeeds || !regexp.MustCompile(words).Match(said) {
		log.Fatalf("bench %s: expected %q, got %v:\n%s", strings.Join(arguments, " "), words, err, said)
	}
}

// plant writes somebody's key as TiKV's Go client would name it. A transaction that does not commit leaves a lock.
func (s *standIn) plant(mode tikv.Mode, name string, commits bool) {
	key, at := s.codec(mode).EncodeKey([]byte(name)), uint64(1)
	if mode == tikv.ModeRaw {
		s.model.MvccStore.(rawTables).RawPut(families[""], s.bound(mode, key), []byte("kept"))
		return
	}
	put := []*kvrpcpb.Mutation{{Key: key, Value: []byte("kept")}}
	check(s.model.MvccStore.Prewrite(&kvrpcpb.PrewriteRequest{Context: &kvrpcpb.Context{}, Mutations: put, PrimaryLock: key, StartVersion: at})[0])
	if commits {
		check(s.model.MvccStore.Commit([][]byte{key}, at, at+1))
	}
}

// rawTables is how the model's tables are reached past its regions.
type rawTables interface {
	RawPut(family string, key, value []byte)
	RawChecksum(family string, start, end []byte) (checksum, records, bytes uint64, err error)
}

// stopWith sees that so many raw keys, versions and locks are there in the end.
func (s *standIn) stopWith(planted int) {
	s.stop()
	var all uint64
	for _, table := range families {
		_, records, _, err := s.model.MvccStore.(rawTables).RawChecksum(table, nil, nil)
		check(err)
		all += records
	}
	if all != uint64(planted) {
		log.Fatalf("%d records are left where %d were", all, planted)
	}
}

func (s *standIn) count(call tikvrpc.CmdType) int {
	s.Lock()
	defer s.Unlock()
	return s.served[call]
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
