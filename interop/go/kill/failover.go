package main

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/cluster"
)

// settleTime is how long the members run together between two ends of a leader.
const settleTime = 2 * time.Second

// probeInterval is the pause between the writes that a client begins once the leader has ended.
const probeInterval = 5 * time.Millisecond

// failovers ends the leader so many times, by SIGKILL or SIGSTOP. For a client of each other member, it measures the time
// until any write that began afterwards is acknowledged.
func failovers(c *cluster.Cluster, admin *clientv3.Client, count int, silent bool) error {
	if err := awaitLeader(admin); err != nil {
		return err
	}
	var resumed []time.Duration
	failed := 0
	for range count {
		leader := c.Leader(admin)
		for leader == nil {
			time.Sleep(20 * time.Millisecond)
			leader = c.Leader(admin)
		}
		took, errors, err := failover(c, leader, silent)
		if err != nil {
			return err
		}
		resumed = append(resumed, took...)
		failed += errors
		leader.Kill()
		if err := c.Start(leader); err != nil {
			return err
		}
		time.Sleep(settleTime)
	}
	slices.Sort(resumed)
	at := func(share int) int64 { return resumed[(len(resumed)-1)*share/100].Milliseconds() }
	fmt.Printf("failovers=%d p50_ms=%d p99_ms=%d max_ms=%d errors=%d\n", count, at(50), at(99), at(100), failed)
	if failed > 0 {
		return fmt.Errorf("%d writes to living members failed when the leader ended", failed)
	}
	return nil
}

// awaitLeader waits until something can be written.
func awaitLeader(admin *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(context.Background(), resumeLimit)
	defer cancel()
	for {
		if _, err := admin.Put(ctx, "begun", "x"); err == nil || ctx.Err() != nil {
			return err
		}
	}
}

// failover ends one leader under writes to the others.
func failover(c *cluster.Cluster, leader *cluster.Member, silent bool) (took []time.Duration, failed int, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), resumeLimit)
	defer cancel()
	var errors atomic.Int64
	var endedAt time.Time
	ended := make(chan struct{})
	var writers sync.WaitGroup
	var lock sync.Mutex
	for _, m := range c.Members {
		if m == leader {
			continue
		}
		client, err := cluster.Connect(m.Client)
		if err != nil {
			return nil, 0, err
		}
		defer client.Close()
		waiting, resumed := context.WithCancel(ctx)
		put := func() bool {
			_, err := client.Put(ctx, "failover/"+m.Name, "x")
			if err != nil {
				errors.Add(1)
			}
			return err == nil
		}
		writers.Go(func() {
			for waiting.Err() == nil {
				put()
			}
		})
		// No probe waits for an earlier write. One that the old leader took can last for the server's whole request
		// timeout, long after a new leader serves.
		writers.Go(func() {
			defer resumed()
			select {
			case <-ended:
			case <-ctx.Done():
				return
			}
			for waiting.Err() == nil {
				writers.Go(func() {
					if put() {
						resumed()
					}
				})
				select {
				case <-waiting.Done():
				case <-time.After(probeInterval):
				}
			}
			lock.Lock()
			defer lock.Unlock()
			took = append(took, time.Since(endedAt))
		})
	}
	time.Sleep(200 * time.Millisecond)
	endedAt = time.Now()
	if silent {
		err = leader.Process.Process.Signal(syscall.SIGSTOP)
	} else {
		leader.Strike()
	}
	// The signal takes a moment to reach every thread, and no probe may be answered by the old leader.
	time.Sleep(time.Millisecond)
	close(ended)
	writers.Wait()
	return took, int(errors.Load()), err
}

// transfers has leadership handed over so many times while a client of each member writes. No write may fail.
func transfers(c *cluster.Cluster, admin *clientv3.Client, count int) error {
	if err := awaitLeader(admin); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var writes, failed, slowest atomic.Int64
	var writers sync.WaitGroup
	for _, m := range c.Members {
		client, err := cluster.Connect(m.Client)
		if err != nil {
			return err
		}
		writers.Add(1)
		go func() {
			defer writers.Done()
			defer client.Close()
			for ctx.Err() == nil {
				begun := time.Now()
				if _, err := client.Put(context.Background(), "transfer/"+m.Name, "x"); err != nil {
					failed.Add(1)
				}
				writes.Add(1)
				slowest.Store(max(slowest.Load(), time.Since(begun).Milliseconds()))
			}
		}()
	}
	refused := 0
	for round := range count {
		leader := c.Leader(admin)
		for leader == nil {
			time.Sleep(time.Millisecond)
			leader = c.Leader(admin)
		}
		successor := c.Members[(slices.Index(c.Members, leader)+1+round%2)%3]
		if err := moveLeader(ctx, leader, successor); err != nil {
			refused++
		}
		time.Sleep(20 * time.Millisecond)
	}
	cancel()
	writers.Wait()
	fmt.Printf("transfers=%d refused=%d writes=%d failed_writes=%d slowest_write_ms=%d\n", count, refused, writes.Load(), failed.Load(), slowest.Load())
	if failed.Load() > 0 {
		return fmt.Errorf("%d writes failed while leadership was handed over", failed.Load())
	}
	return nil
}

func moveLeader(ctx context.Context, leader, successor *cluster.Member) error {
	client, err := cluster.Connect(leader.Client)
	if err != nil {
		return err
	}
	defer client.Close()
	status, err := client.Status(ctx, successor.Client)
	if err != nil {
		return err
	}
	_, err = client.MoveLeader(ctx, status.Header.MemberId)
	return err
}
