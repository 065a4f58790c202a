package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

const (
	// The noise comes over this many connections, besides those of the slow lists.
	noisyConnections = 120
	// A scan passes this many keys. So many run in a second: half in reads, half in writes.
	scannedKeys    = 20000
	scansPerSecond = 20
	// Each member has slowLists lists of listBytes open, more than its default --max-answer-bytes.
	slowLists = 20
	listBytes = 4 << 20
	// A slow client reads slowReadBytes after each pause.
	slowReadBytes = 16 << 10
	slowReadPause = 100 * time.Millisecond
)

// side is the noise's tenant in one cluster, and what the neighbour has seen beside that noise.
type side struct {
	*tenant
	place       string
	root        *clientv3.Client
	latencies   []time.Duration
	slowestList time.Duration
}

// compareWithControl sends the same noise to the neighbour's cluster and to a second one, in
// alternating rounds. Both take the same processor time from the neighbour, so what differs is its
// wait in the cluster's queues.
func compareWithControl(k *kubelets, neighbour *tenant, root *clientv3.Client) (shared, control *side) {
	succeed(os.Mkdir("control", 0o700))
	second := startCluster(neighbour.store.program, "control", *port+14, tenantFlags)
	defer second.KillAll()
	secondRoot := second.connect(second.Endpoints()...)
	defer secondRoot.Close()
	enableAuthentication(second, secondRoot)
	shared = newSide("in its own cluster", neighbour.store, root)
	control = newSide("in a second cluster", second, secondRoot)
	neighbour.putKeys("list/", 16, listBytes/64)

	order := []*side{shared, control}
	for range *rounds {
		for _, s := range order {
			s.round(k, neighbour)
		}
		slices.Reverse(order)
	}
	for _, s := range []*side{shared, control} {
		fmt.Printf("the neighbour beside the noise %s: %s (%d renewals); its slowest list of 1 MiB %v\n",
			s.place, percentiles(s.latencies), len(s.latencies), s.slowestList.Round(time.Millisecond))
		s.client.Close()
	}
	fmt.Printf("its p99 is %.2f times that of the control\n", float64(shared.p99())/float64(control.p99()))
	return shared, control
}

func newSide(place string, s *store, root *clientv3.Client) *side {
	t := addTenant(s, root, "loud")
	t.putKeys("scan/", scannedKeys, 0)
	t.putKeys("list/", 64, listBytes/64)
	return &side{tenant: t, place: place, root: root}
}

func (s *side) p99() time.Duration { return percentile(s.latencies, 99) }

func (t *tenant) putKeys(folder string, count, bytes int) {
	var puts []clientv3.Op
	for number := range count {
		puts = append(puts, clientv3.OpPut(fmt.Sprint(t.prefix, folder, number), strings.Repeat("x", bytes)))
	}
	for batch := range slices.Chunk(puts, min(128, (1<<20)/(bytes+1))) {
		must(t.client.Txn(context.Background()).Then(batch...).Commit())
	}
}

// round measures the neighbour while a fifth of -leases expire, beside all other noise.
func (s *side) round(k *kubelets, neighbour *tenant) {
	count := *leases / 5
	due := time.Now().Add(3*time.Second + time.Duration(count)*time.Second/2000)
	s.store.ctl("quota", "rate", s.name, "--requests", "1000000")
	s.grantLeases(count, due)
	s.store.ctl("quota", "rate", s.name, "--requests", fmt.Sprint(requestsPerSecond))
	stop := s.startNoise()
	// The first lease ends a second before `due`.
	time.Sleep(time.Until(due.Add(-time.Second)))
	s.latencies = append(s.latencies, k.during(func() {
		before := k.renewed()
		k.awaitRenewals(*samples / 4)
		s.slowestList = max(s.slowestList, neighbour.timeLists())
		await("the end of the noise's leases", func() bool { return s.leasedKeys(s.root, 0) == 0 })
		k.awaitRenewals(before + *samples/2 - k.renewed())
	})...)
	stop()
}

// timeLists reads a large list from each member, and returns the longest time.
func (t *tenant) timeLists() (slowest time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	// The client sends its calls to the members in turn.
	for range t.store.Members {
		began := time.Now()
		must(t.client.Get(ctx, t.prefix+"list/", clientv3.WithPrefix()))
		slowest = max(slowest, time.Since(began))
	}
	return slowest
}

// startNoise starts slow lists, and scans and a flood of puts over many connections. It returns
// once a scan was served and a put refused.
func (t *tenant) startNoise() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var workers sync.WaitGroup
	var clients []*clientv3.Client
	connect := func(options ...grpc.DialOption) *clientv3.Client {
		endpoint := t.store.Members[len(clients)%len(t.store.Members)].Client
		config := clientv3.Config{Endpoints: []string{endpoint}, TLS: credentials(t.name), Logger: zap.NewNop(), DialOptions: options}
		clients = append(clients, must(clientv3.New(config)))
		return clients[len(clients)-1]
	}
	// repeat makes a call at each period, the first after `delay`.
	repeat := func(delay, period time.Duration, served, refused *atomic.Int64, call func() error) {
		workers.Go(func() {
			for due := time.Now().Add(delay); ; due = due.Add(period) {
				select {
				case <-ctx.Done():
					return
				case <-time.After(time.Until(due)):
				}
				switch err := call(); {
				case err == nil:
					served.Add(1)
				case errors.Is(err, rpctypes.ErrTooManyRequests):
					refused.Add(1)
				case says(err, rpctypes.ErrTimeout):
					// On a slow machine the tenant's calls wait too long behind its own scans.
				default:
					check(ctx.Err() != nil, "a call of the noise has failed: %v", err)
				}
			}
		})
	}
	for range slowLists * len(t.store.Members) {
		client := connect(grpc.WithContextDialer(dialSlowly))
		workers.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(slowReadPause) {
				// The member may refuse the list, or end it.
				_, _ = client.Get(ctx, t.prefix+"list/", clientv3.WithPrefix())
			}
		})
	}
	var scans, refusedPuts, others atomic.Int64
	putPeriod, scanPeriod := noisyConnections*time.Second/time.Duration(*floodRate), noisyConnections*time.Second/scansPerSecond
	for number := range time.Duration(noisyConnections) {
		client := connect()
		repeat(putPeriod*number/noisyConnections, putPeriod, &others, &refusedPuts, func() error {
			_, err := client.Put(ctx, t.prefix+"flood", "x")
			return err
		})
		repeat(scanPeriod*number/noisyConnections, scanPeriod, &scans, &others, func() error {
			return t.scan(ctx, client, number%2 == 0)
		})
	}
	await("the noise", func() bool { return scans.Load() > 0 && refusedPuts.Load() > 0 })
	return func() {
		cancel()
		for _, client := range clients {
			client.Close()
		}
		workers.Wait()
	}
}

// scan passes scannedKeys keys: in a read, or in a write that every member applies.
func (t *tenant) scan(ctx context.Context, client *clientv3.Client, writes bool) (err error) {
	if writes {
		allExist := clientv3.Compare(clientv3.Version(t.prefix+"scan/"), ">", 0).WithPrefix()
		_, err = client.Txn(ctx).If(allExist).Then(clientv3.OpDelete(t.prefix + "absent")).Commit()
	} else {
		// No key passes the filter.
		_, err = client.Get(ctx, t.prefix+"scan/", clientv3.WithPrefix(), clientv3.WithKeysOnly(), clientv3.WithMaxModRev(1))
	}
	return err
}

// slowConnection is the connection of a client that reads slowly.
type slowConnection struct{ net.Conn }

func dialSlowly(ctx context.Context, address string) (net.Conn, error) {
	connection, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	// Otherwise the kernel would take a whole list.
	return slowConnection{connection}, connection.(*net.TCPConn).SetReadBuffer(4 * slowReadBytes)
}

func (c slowConnection) Read(buffer []byte) (int, error) {
	time.Sleep(slowReadPause)
	return c.Conn.Read(buffer[:min(len(buffer), slowReadBytes)])
}
