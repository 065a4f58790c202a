package main

import (
	"context"
	"fmt"
	"log"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

const lockName = "lock"

// line is a lock's holder and two who wait for it through all restarts: first `quorate ctl lock`, which waits in a call of the lock
// service and repeats it when its member stops, and then the Go client's mutex, which waits in a watch.
type line struct {
	holder *concurrency.Mutex
	// The waiters' fencing tokens when they get the lock, and when they came.
	turns  chan string
	tokens []string
}

func (t *trial) formLine() *line {
	mutex := func() *concurrency.Mutex {
		session, err := concurrency.NewSession(t.client)
		must(err)
		return concurrency.NewMutex(session, lockName)
	}
	l, last := &line{holder: mutex(), turns: make(chan string, 2)}, mutex()
	must(l.holder.Lock(context.Background()))

	first := exec.Command(*binary, "ctl", "--endpoints", strings.Join(t.Endpoints(), ","), "lock", "--ttl", "60", lockName, "--exec", "printenv", "QUORATE_FENCING_TOKEN")
	first.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	go func() {
		said, err := first.CombinedOutput()
		if err != nil {
			log.Fatalf("ctl lock: %v: %s", err, said)
		}
		l.turns <- strings.TrimSpace(string(said))
	}()
	l.tokens = append(l.tokens, t.newestPlace(2))
	go func() {
		must(last.Lock(context.Background()))
		l.turns <- t.newestPlace(1)
	}()
	l.tokens = append(l.tokens, t.newestPlace(3))
	return l
}

// newestPlace waits until the line has so many places, and gives the token of the last.
func (t *trial) newestPlace(places int64) (token string) {
	await(fmt.Sprintf("%d places in the line", places), func() bool {
		found, err := t.client.Get(context.Background(), lockName+"/", clientv3.WithLastCreate()...)
		must(err)
		if found.Count == places {
			token = fmt.Sprint(found.Kvs[0].CreateRevision)
		}
		return token != ""
	})
	return token
}

// release sees that nobody has had the lock meanwhile, and that both waiters get it with the places that they took at the start.
func (l *line) release() {
	if len(l.turns) > 0 {
		log.Fatal("a waiter got the lock while it was held")
	}
	must(l.holder.Unlock(context.Background()))
	await("both turns", func() bool { return len(l.turns) == len(l.tokens) })
	turns := []string{<-l.turns, <-l.turns}
	if !slices.Contains(turns, l.tokens[0]) || !slices.Contains(turns, l.tokens[1]) {
		log.Fatalf("the waiters came with the tokens %v and got the lock with %v", l.tokens, turns)
	}
}
