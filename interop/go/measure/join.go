package main

import (
	"context"
	encoding "encoding/binary"
	"fmt"
	"math/rand/v2"
	"sync"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/cluster"
)

const (
	// fillFlags cut the log, so that a new member can't be served from it.
	fillFlags = "--snapshot-count=10 --snapshot-catchup-entries=10"
	fillers   = 3
	// putters bounds the puts in flight during a join.
	putters = 100
	// A member has caught up when it is at most this far behind.
	lagMax = 200 * time.Millisecond
	// podField is repeated in a value, with new bytes in place of the first 8.
	podField = `########":{"f:name":{},"f:protocol":{},"f:port":{}`
)

// podValue compresses to about a quarter with LZ4, as pods do.
func podValue() string {
	value := make([]byte, 0, podBytes+len(podField))
	for len(value) < podBytes {
		value = append(encoding.LittleEndian.AppendUint64(value, rand.Uint64()), podField[8:]...)
	}
	return string(value[:podBytes])
}

// fillForJoin leaves a stopped member with -megabytes of values in -dir.
func fillForJoin() {
	s := startSingle(fillFlags)
	begun := time.Now()
	var all sync.WaitGroup
	for filler := range fillers {
		all.Go(func() {
			for first := filler * keysPerTxn; first < podCount(); first += fillers * keysPerTxn {
				var puts []clientv3.Op
				for pod := first; pod < min(first+keysPerTxn, podCount()); pod++ {
					puts = append(puts, clientv3.OpPut(podKey(pod), podValue()))
				}
				// A member that waits for its disk may refuse a request, or time out.
				until("a transaction", func() bool {
					checkAlive(s.leader)
					ctx, cancel := context.WithTimeout(context.Background(), patience)
					defer cancel()
					_, err := s.client.Txn(ctx).Then(puts...).Commit()
					return err == nil
				})
			}
		})
	}
	all.Wait()
	seconds := time.Since(begun).Seconds()
	s.foregroundP99(func() { time.Sleep(cutTime) })
	s.awaitRest()
	cpu := cpuTime(s.leader)
	check(s.leader.Process.Process.Signal(syscall.SIGTERM))
	// etcd ends by the signal, which Wait reports as an error.
	_ = s.leader.Process.Wait()
	printJSON(map[string]any{"megabytes": *megabytes, "seconds": seconds, "cpu_seconds": cpu.Seconds()})
}

// join adds a learner to the member in -dir while pods are updated, and removes -dir. The time
// lasts from the learner's start until it has caught up. It is then promoted, and hashes are compared.
func join() {
	s := startSingle("")
	defer s.stop()
	s.awaitRest()
	ctx, joiner := context.Background(), s.Members[1]
	joiner.Args = append(joiner.Args, "--initial-cluster-state", "existing",
		"--initial-cluster", fmt.Sprintf("%s=%s,%s=%s", s.leader.Name, s.leader.Peer, joiner.Name, joiner.Peer))
	id := must(s.client.MemberAddAsLearner(ctx, []string{joiner.Peer})).Member.ID

	figures, hasJoined := map[string]any{}, false
	s.updatePods(figures, func() {
		before, begun := cpuTime(s.leader), time.Now()
		check(s.Start(joiner))
		for !hasJoined && time.Since(begun) < *joinLimit {
			const revision = "etcd_debugging_mvcc_current_revision"
			wanted := metric(s.leader, revision)
			time.Sleep(lagMax)
			checkAlive(s.leader, joiner)
			hasJoined = wanted > 0 && metric(joiner, revision) >= wanted
		}
		figures["seconds"], figures["joined"] = time.Since(begun).Seconds(), hasJoined
		figures["leader_cpu_seconds"], figures["joiner_cpu_seconds"] = (cpuTime(s.leader) - before).Seconds(), cpuTime(joiner).Seconds()
	})
	figures["snapshots"] = metric(joiner, "etcd_network_snapshot_receive_success")
	if hasJoined {
		until("the promotion", func() bool { _, err := s.client.MemberPromote(ctx, id); return err == nil })
		figures["equal_hashes"] = s.haveEqualHashes(s.leader, joiner)
	}
	printJSON(figures)
}

// updatePods puts random pods at -rate while something else is done, and adds their figures.
func (s *servers) updatePods(figures map[string]any, meanwhile func()) {
	var all sync.WaitGroup
	var lock sync.Mutex
	var took []float64
	failed, begun, interval := 0, time.Now(), time.Second/time.Duration(max(*putRate, 1))
	over, end := context.WithCancel(context.Background())
	for putter := range putters {
		all.Go(func() {
			for due := begun.Add(time.Duration(putter) * interval); ; due = due.Add(putters * interval) {
				select {
				case <-time.After(time.Until(due)):
				case <-over.Done():
					return
				}
				ctx, cancel := context.WithTimeout(context.Background(), patience)
				_, err := s.client.Put(ctx, podKey(rand.IntN(podCount())), podValue())
				cancel()
				lock.Lock()
				if took = append(took, 1e3*time.Since(due).Seconds()); err != nil {
					failed++
				}
				lock.Unlock()
			}
		})
	}
	meanwhile()
	end()
	all.Wait()
	figures["puts_per_second"], figures["failed_puts"] = float64(len(took)-failed)/time.Since(begun).Seconds(), failed
	figures["put_p99_ms"], figures["put_slowest_ms"] = percentile(took, 99), percentile(took, 100)
}

func (s *servers) haveEqualHashes(one, other *cluster.Member) bool {
	revision := s.commit([]clientv3.Op{clientv3.OpPut("last", "")})
	var hashes [2]uint32
	var all sync.WaitGroup
	for i, m := range []*cluster.Member{one, other} {
		all.Go(func() {
			client := must(cluster.Connect(m.Client))
			defer client.Close()
			ctx, cancel := context.WithTimeout(context.Background(), max(*joinLimit, patience))
			defer cancel()
			// The read waits until the member has that revision.
			until("a read at "+m.Name, func() bool { _, err := client.Get(ctx, "last"); return err == nil })
			hashes[i] = must(client.HashKV(ctx, m.Client, revision)).Hash
		})
	}
	all.Wait()
	return hashes[0] == hashes[1]
}
