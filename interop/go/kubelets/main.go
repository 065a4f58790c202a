// Kubelets renews node leases through a real kube-apiserver, while each of three members restarts.
//
// The API server must not list again, and a client's watches must report every acknowledged write.
// At the end a compaction forces new lists, to show that they would have been noticed.
//
// With -tenants no member restarts, and a second API server shares the cluster: see tenants.go.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// patience bounds a wait without progress. Only a failing run waits this long.
const patience = 3 * time.Minute

var (
	binary = flag.String("binary", "", "quorate or etcd")
	dir    = flag.String("dir", "", "an empty directory")
	port   = flag.Int("port", 25740, "the first of 8 ports; with -tenants, of 20")
	nodes  = flag.Int("nodes", 50, "the number of Node objects, and of their leases")
	rate   = flag.Int("rate", 0, "renewals a second; by default a tenth of the nodes, and at least 20")

	tenants   = flag.Bool("tenants", false, "a second tenant exceeds its limits, in place of the restarts")
	leases    = flag.Int("leases", 20000, "with -tenants: the number of its leases that expire together")
	floodRate = flag.Int("flood", 1000, "with -tenants: its direct writes a second; a tenth as many go through its API server")
	samples   = flag.Int("samples", 1000, "with -tenants: the least number of renewals behind each p99 that is compared")
	rounds    = flag.Int("rounds", 2, "with -tenants: how often the noise goes to each of the two clusters")
	timely    = flag.Bool("timely", false, "with -tenants: fail if the neighbour is delayed; needs a quiet machine")
)

// check ends the program. The servers end with it, by their parent-death signal.
func check(holds bool, format string, values ...any) {
	if !holds {
		tails, _ := exec.Command("sh", "-c", "tail -n 5 *.log | cut -c -300").Output()
		log.Fatalf("%s\n%s", tails, fmt.Sprintf(format, values...))
	}
}

func must[T any](value T, err error) T {
	succeed(err)
	return value
}

func succeed(err error) { check(err == nil, "%v", err) }

func await(what string, holds func() bool) {
	for deadline := time.Now().Add(patience); !holds(); time.Sleep(50 * time.Millisecond) {
		check(time.Now().Before(deadline), "timed out: %s", what)
	}
}

func main() {
	flag.Parse()
	if *binary == "" || *dir == "" || *nodes < 1 || *rounds < 1 || *rate < 0 || *floodRate < 10*requestsPerSecond {
		flag.Usage()
		os.Exit(2)
	}
	if *rate == 0 {
		*rate = max(*nodes/10, 20)
	}
	if *tenants {
		shareCluster()
		return
	}
	store := startStore()
	defer store.KillAll()
	api := startAPIServer(store, "host", *port+6)
	defer api.Kill()

	kubelets := register(api)
	leaseWatch, nodeWatch := api.watch(leasesPath), api.watch(nodesPath)
	listed := api.cacheLists()
	kubelets.start()
	kubelets.awaitRenewals(*nodes)
	for _, member := range store.Members {
		store.stop(member)
		kubelets.awaitRenewals(*nodes / 4)
		store.start(member)
		kubelets.awaitRenewals(*nodes / 4)
	}
	kubelets.awaitRenewals(*nodes)
	kubelets.stop()

	leaseWatch.expect(kubelets.renewals)
	nodeWatch.expect(kubelets.statuses)
	for resource, count := range api.cacheLists() {
		check(count == listed[resource], "the API server has listed %s again", resource)
	}
	// The API server itself drops a client that reads too slowly, as on a busy machine.
	ends, dropped := leaseWatch.ends.Load()+nodeWatch.ends.Load(), api.droppedWatchers()
	check(ends <= dropped, "watches have ended %d times, and %d were too slow", ends, dropped)
	kubelets.report()
	fmt.Printf("none of %d caches has listed again; the watches missed nothing, and were resumed %d times\n", len(listed), ends)

	leaseWatch.cancel()
	nodeWatch.cancel()
	forceLists(store, api, listed)
}

// forceLists compacts revisions that the API server has not seen.
func forceLists(store *store, api *apiServer, listed map[string]int64) {
	succeed(api.Process.Process.Signal(syscall.SIGSTOP))
	// Otherwise the events would wait in its sockets.
	store.KillAll()
	succeed(store.StartAll())
	client := store.connect(store.Endpoints()...)
	defer client.Close()
	var revision int64
	for range 2 {
		await("a write", attempt(func(ctx context.Context) error {
			reply, err := client.Put(ctx, "unseen", "")
			if err == nil {
				revision = reply.Header.Revision
			}
			return err
		}))
	}
	await("a compaction", attempt(func(ctx context.Context) error {
		_, err := client.Compact(ctx, revision)
		return ignoreCompacted(err)
	}))
	for _, member := range store.Members {
		store.awaitRead(member)
	}
	succeed(api.Process.Process.Signal(syscall.SIGCONT))
	await("new lists after a compaction", func() bool {
		now := api.cacheLists()
		return now["nodes"] > listed["nodes"] && now["leases"] > listed["leases"]
	})
	fmt.Println("after a compaction that it missed, the API server lists nodes and leases again")
}
