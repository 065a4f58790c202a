// Upgrade follows docs/book/upgrade.md with two real builds, under etcd's Go client with its default settings: forth, back and forth
// again, member by member, and then the feature level is raised. No call may fail, and none is repeated by this program. Those
// who wait for a lock meanwhile keep their places.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/cluster"
)

const (
	patience = 30 * time.Second
	writers  = 8
	// How many writes are acknowledged in each mixture of builds, at least.
	writesPerStep = 200
)

var (
	before = flag.String("before", "", "the earlier quorate binary, by its absolute path")
	level  = flag.Int("level", 2, "the feature level at which the earlier build founds a cluster")
	binary = flag.String("binary", "", "the later one")
	dir    = flag.String("dir", "", "an empty directory")
	port   = flag.Int("port", 24720, "the first of six ports")
)

type trial struct {
	*cluster.Cluster
	client *clientv3.Client
	// The link that members are started by.
	installed       string
	written, failed atomic.Int64
	over            atomic.Bool
}

func main() {
	flag.Parse()
	t := begin()
	defer t.KillAll()
	line := t.formLine()
	events := t.client.Watch(context.Background(), "", clientv3.WithPrefix(), clientv3.WithRev(1))
	var load sync.WaitGroup
	for number := range writers {
		load.Go(func() { t.write(fmt.Sprint(number)) })
	}

	founded := fmt.Sprintf("feature level %d\n", *level)
	t.expect(founded, "upgrade", "status")
	t.roll(*binary, t.Members[:1])
	t.expect(founded, "upgrade", "status")
	t.roll(*binary, t.Members[1:])
	t.expect(founded, "upgrade", "status")
	t.roll(*before, t.Members)
	t.roll(*binary, t.Members)
	if *level < 3 {
		t.expect("feature level 3\n", "upgrade", "finalize", "3")
		// The earlier build supports that level too.
		t.roll(*before, t.Members[:1])
		t.roll(*binary, t.Members[:1])
	}
	if *level < 9 {
		t.expect("feature level 9\n", "upgrade", "finalize", "9")
	}
	t.roll(*binary, t.Members[:1])

	t.over.Store(true)
	load.Wait()
	fmt.Printf("writes=%d, each read back; failed_calls=%d\n", t.written.Load(), t.failed.Load())
	if t.failed.Load() > 0 {
		log.Fatal("calls have failed")
	}
	t.checkWatch(events)
	line.release()
	t.expect("broken=0", "endpoint", "invariants", "--cluster")
}

// begin starts three members of the earlier build.
func begin() *trial {
	link := filepath.Join(*dir, "etcd")
	t := &trial{Cluster: cluster.New(link, *dir, *port), installed: link}
	t.install(*before)
	must(t.StartAll())
	for _, m := range t.Members {
		awaitHealth(m)
	}
	client, err := cluster.Connect(t.Endpoints()...)
	must(err)
	t.client = client
	return t
}

func (t *trial) install(build string) {
	must(os.RemoveAll(t.installed))
	must(os.Symlink(build, t.installed))
}

// roll restarts members with a build, one at a time.
func (t *trial) roll(build string, members []*cluster.Member) {
	t.install(build)
	for _, m := range members {
		stop(m)
		must(t.Start(m))
		awaitHealth(m)
		enough := t.written.Load() + writesPerStep
		await("writes", func() bool { return t.written.Load() >= enough })
	}
}

func (t *trial) write(key string) {
	for serial := 0; !t.over.Load(); serial++ {
		if err := t.putAndGet(key, fmt.Sprint(serial)); err != nil {
			log.Print(err)
			t.failed.Add(1)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

func (t *trial) putAndGet(key, value string) error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if _, err := t.client.Put(ctx, key, value); err != nil {
		return fmt.Errorf("put: %w", err)
	}
	t.written.Add(1)
	got, err := t.client.Get(ctx, key)
	if err != nil {
		return fmt.Errorf("get: %w", err)
	}
	if len(got.Kvs) != 1 || string(got.Kvs[0].Value) != value {
		log.Fatalf("wrote %s=%s and read %v", key, value, got.Kvs)
	}
	return nil
}

// checkWatch sees that the one watch has delivered every write once, in order.
func (t *trial) checkWatch(events clientv3.WatchChan) {
	now, err := t.client.Get(context.Background(), "0")
	must(err)
	if now.Header.Revision <= t.written.Load() {
		log.Fatalf("%d writes have made %d revisions", t.written.Load(), now.Header.Revision)
	}
	for revision := int64(1); revision < now.Header.Revision; {
		select {
		case answer, isOpen := <-events:
			if !isOpen {
				log.Fatalf("the watch ended after revision %d", revision)
			}
			for _, event := range answer.Events {
				if revision++; event.Kv.ModRevision != revision {
					log.Fatalf("the watch has revision %d in place of %d", event.Kv.ModRevision, revision)
				}
			}
		case <-time.After(patience):
			log.Fatalf("the watch is silent after revision %d", revision)
		}
	}
}

// expect waits until `quorate ctl` prints these words at the first member, which may not be connected to all others yet.
func (t *trial) expect(words string, verb ...string) {
	await(fmt.Sprintf("%q from %v", words, verb), func() bool {
		said, _ := ctl(t.Members[0], verb...)
		fmt.Print(said)
		return strings.Contains(said, words)
	})
}

func stop(m *cluster.Member) {
	must(m.Process.Process.Signal(syscall.SIGTERM))
	must(m.Process.Wait())
}

func awaitHealth(m *cluster.Member) {
	await("the health of "+m.Name, func() bool {
		_, err := ctl(m, "endpoint", "health")
		return err == nil
	})
}

func await(what string, isSo func() bool) {
	for began := time.Now(); !isSo(); time.Sleep(200 * time.Millisecond) {
		if time.Since(began) > patience {
			log.Fatalf("waited in vain for %s", what)
		}
	}
}

func ctl(m *cluster.Member, verb ...string) (string, error) {
	return output(*binary, append([]string{"ctl", "--endpoints", m.Client}, verb...)...)
}

func output(program string, arguments ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	said, err := exec.CommandContext(ctx, program, arguments...).CombinedOutput()
	return string(said), err
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
