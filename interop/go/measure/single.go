package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"
	"unsafe"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/cluster"
)

// podBytes is the mean size of the pods of `quorate bench`.
const podBytes = 6000

func podKey(number int) string { return fmt.Sprintf("/pods/%010d", number) }

func podCount() int { return *megabytes * 1_000_000 / podBytes }

// startSingle runs the first member in -dir as a cluster of one. The others are not started.
func startSingle(flags string) *servers {
	if *home == "" {
		check(errors.New("this needs -dir"))
	}
	s := &servers{dir: must(filepath.Abs(*home))}
	etcd := filepath.Join(s.dir, "etcd")
	// A filled directory has the link of the program that filled it.
	check(os.RemoveAll(etcd))
	check(os.Symlink(must(filepath.Abs(*binary)), etcd))
	s.Cluster = cluster.New(etcd, s.dir, *port)
	for _, m := range s.Members {
		m.Args = append(m.Args, strings.Fields(fmt.Sprint("--quota-backend-bytes=", 512<<30, " ", flags, " ", *more))...)
	}
	s.leader = s.Members[0]
	s.leader.Args = append(s.leader.Args, "--initial-cluster", s.leader.Name+"="+s.leader.Peer)
	check(s.Start(s.leader))
	until("a leader in "+s.dir, func() bool {
		checkAlive(s.leader)
		return metric(s.leader, "etcd_server_is_leader") == 1
	})
	s.client = must(cluster.Connect(s.leader.Client))
	s.put("first", "")
	return s
}

// commit returns the revision of a transaction.
func (s *servers) commit(puts []clientv3.Op) int64 {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	return must(s.client.Txn(ctx).Then(puts...).Commit()).Header.Revision
}

// cpuTime reads a member's CPU clock, which is finer than its metric and costs it nothing.
func cpuTime(m *cluster.Member) time.Duration {
	// The clock's id, as clock_getcpuclockid(3) makes it on Linux.
	clock := ^m.Process.Process.Pid<<3 | 2
	var now syscall.Timespec
	if _, _, errno := syscall.Syscall(syscall.SYS_CLOCK_GETTIME, uintptr(clock), uintptr(unsafe.Pointer(&now)), 0); errno != 0 {
		check(errno)
	}
	return time.Duration(now.Nano())
}

// checkAlive ends the program if one of these members has ended.
func checkAlive(members ...*cluster.Member) {
	for _, m := range members {
		if ended, _ := syscall.Wait4(m.Process.Process.Pid, nil, syscall.WNOHANG, nil); ended > 0 {
			check(fmt.Errorf("%s has ended", m.Name))
		}
	}
}

// awaitRest waits until the first member takes less than a twentieth of a core.
func (s *servers) awaitRest() {
	until("the end of background work", func() bool {
		before := cpuTime(s.leader)
		time.Sleep(time.Second)
		return cpuTime(s.leader)-before < time.Second/20
	})
}

func printJSON(figures map[string]any) { check(json.NewEncoder(os.Stdout).Encode(figures)) }
