package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/cluster"
)

const (
	catchUpFlags = "--snapshot-count=10 --snapshot-catchup-entries=10 --quota-backend-bytes=8589934592 "
	keysPerTxn   = 128
	// cutTime is more than the time between two checkpoints, behind which the log is cut.
	cutTime = 7 * time.Second
	// putEvery is the pace of the foreground load, which does not wait for answers.
	putEvery = 5 * time.Millisecond
)

// catchUp has a follower miss the whole state, and then a change of its first hundredth.
func catchUp() {
	s := start(*binary, catchUpFlags+*more, 0)
	defer s.stop()
	away := s.Members[(slices.Index(s.Members, s.leader)+1)%3]
	wholeSeconds, wholeBytes := s.miss(away, *keys)
	// Meanwhile the leader also stops keeping its log for the member.
	calm := s.foregroundP99(func() { time.Sleep(cutTime) })
	seconds, bytes := s.miss(away, *keys/100)
	fmt.Printf("faster=%.1f bytes_percent=%.1f calm_p99_ms=%.1f\n", wholeSeconds/seconds, 100*bytes/wholeBytes, calm)
}

// miss writes so many keys while a member is down. It gives the time from the member's start until it has them, and the bytes that it
// exchanged with its peers.
func (s *servers) miss(away *cluster.Member, count int) (seconds, bytes float64) {
	const revision = "etcd_debugging_mvcc_current_revision"
	away.Kill()
	s.fill(count)
	s.foregroundP99(func() { time.Sleep(cutTime) })
	wanted := metric(s.leader, revision)
	p99 := s.foregroundP99(func() {
		begun := time.Now()
		check(s.Start(away))
		until("the member to catch up", func() bool { return metric(away, revision) >= wanted })
		seconds = time.Since(begun).Seconds()
	})
	// Counts of bytes follow a few times a second.
	time.Sleep(time.Second)
	bytes = metric(away, "etcd_network_peer_received_bytes_total") + metric(away, sentBytes)
	fmt.Printf("missed_keys=%d snapshots=%.0f seconds=%.2f MB=%.1f foreground_p99_ms=%.1f\n",
		count, metric(away, "etcd_network_snapshot_receive_success"), seconds, bytes/1e6, p99)
	return seconds, bytes
}

// fill writes random values, which do not compress, to the first keys.
func (s *servers) fill(count int) {
	const fillers = 4
	var all sync.WaitGroup
	for filler := range fillers {
		all.Go(func() {
			value := make([]byte, 1024)
			for first := filler * keysPerTxn; first < count; first += fillers * keysPerTxn {
				var puts []clientv3.Op
				for key := first; key < min(first+keysPerTxn, count); key++ {
					rand.Read(value)
					puts = append(puts, clientv3.OpPut(fmt.Sprintf("%016d", key), string(value)))
				}
				must(s.client.Txn(context.Background()).Then(puts...).Commit())
			}
		})
	}
	all.Wait()
}

// foregroundP99 puts a small value at a steady pace while something else is done, and gives the p99 in ms.
func (s *servers) foregroundP99(meanwhile func()) float64 {
	var all sync.WaitGroup
	var lock sync.Mutex
	var took []float64
	done := make(chan struct{})
	go func() { meanwhile(); close(done) }()
	for ticks := time.Tick(putEvery); ; {
		begun := time.Now()
		all.Go(func() {
			s.put("foreground", "x")
			lock.Lock()
			defer lock.Unlock()
			took = append(took, 1e3*time.Since(begun).Seconds())
		})
		select {
		case <-ticks:
		case <-done:
			all.Wait()
			return percentile(took, 99)
		}
	}
}
