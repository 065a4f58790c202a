package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// requestsPerSecond is the noisy tenant's rate at each member.
	requestsPerSecond = 50
	// roomBytes is the free part of its quota, when it begins to fill that.
	roomBytes = 2 << 20
	// The neighbour logs in this often, at rest and beside the wrong passwords.
	logins = 5
	// With -timely, the neighbour's lease, login and list may be late by this much.
	delayMax = time.Second
	// An election on a busy machine would fail the neighbour's calls.
	tenantFlags = "--election-timeout=5000"
)

// tenant is a user with a certificate, a password, a prefix and an API server.
type tenant struct {
	name, prefix string
	store        *store
	client       *clientv3.Client
	api          *apiServer
}

// shareCluster has one tenant exceed every limit, while its neighbour's kubelets renew leases.
func shareCluster() {
	store := startStore(tenantFlags)
	defer store.KillAll()
	root := store.connect(store.Endpoints()...)
	noisy, neighbour := addTenant(store, root, "noisy"), addTenant(store, root, "neighbour")
	enableAuthentication(store, root)
	var starts sync.WaitGroup
	for index, t := range []*tenant{noisy, neighbour} {
		// A compaction affects all tenants, so none of them may ask for one.
		flags := []string{"--etcd-prefix=" + t.prefix, "--etcd-compaction-interval=0"}
		starts.Go(func() { t.api = startAPIServer(store, t.name, *port+6+index, flags...) })
	}
	starts.Wait()
	defer noisy.api.Kill()
	defer neighbour.api.Kill()
	_, err := noisy.client.Put(context.Background(), neighbour.prefix+"key", "")
	check(errors.Is(err, rpctypes.ErrPermissionDenied), "a put into the neighbour's prefix has got: %v", err)

	kubelets := register(neighbour.api)
	watch := neighbour.api.watch(leasesPath)
	kubelets.start()
	// The first renewal of each lease also reads it.
	kubelets.awaitRenewals(*nodes)
	loginAtRest := neighbour.slowestLogin()
	kubelets.measure("at rest", func() { kubelets.awaitRenewals(*samples) })

	// The estimate allows for the grants, and for filling the quota before the leases expire.
	lease := neighbour.watchLease(5*time.Second + time.Duration(*leases)*time.Second/2000)
	kubelets.measure("beside the grants of leases, without a rate", func() { noisy.grantLeases(*leases, lease.due) })
	store.ctl("quota", "rate", noisy.name, "--requests", fmt.Sprint(requestsPerSecond))
	var flood *flood
	kubelets.measure("beside the filling, rewriting, flood and expiry", func() {
		before := kubelets.renewed()
		noisy.fill()
		noisy.rewrite()
		flood = noisy.startFlood()
		if time.Now().After(lease.due) {
			fmt.Println("on this slow machine the leases have begun to expire before the flood")
		}
		noisy.readAndDelete()
		await("the end of the neighbour's lease", func() bool { return lease.revision.Load() > 0 })
		await("the end of the noisy tenant's leases", func() bool { return noisy.leasedKeys(root, 0) == 0 })
		kubelets.awaitRenewals(before + *samples - kubelets.renewed())
	})
	var login time.Duration
	kubelets.measure("beside the flood and the old password", func() {
		defer noisy.retryOldPassword()()
		login = neighbour.slowestLogin()
		kubelets.awaitRenewals(*samples / 4)
	})
	flood.stop()
	shared, control := compareWithControl(kubelets, neighbour, root)
	kubelets.stop()
	watch.expect(kubelets.renewals)
	watch.cancel()

	check(len(kubelets.failures) == 0, "calls of the neighbour have failed: %v", kubelets.failures)
	check(lease.late >= 0, "the neighbour's lease has ended %v early", -lease.late)
	alarms := must(root.AlarmList(context.Background())).Alarms
	check(len(alarms) == 0, "alarms are raised: %v", alarms)
	fmt.Printf("none of the neighbour's %d renewals has failed, and no alarm is raised\n", kubelets.renewed())
	fmt.Printf("its lease has ended %v late, before %d of the other's %d\n",
		lease.late.Round(time.Millisecond), noisy.leasedKeys(root, lease.revision.Load()), *leases)
	fmt.Printf("its slowest login has taken %v at rest, and %v beside %d connections with an old password\n",
		loginAtRest.Round(time.Millisecond), login.Round(time.Millisecond), guessers)
	noisy.recoverSpace(root)
	if *timely {
		check(shared.p99() <= 2*control.p99(), "the neighbour's p99 is more than twice that of the control")
		check(shared.slowestList <= control.slowestList+delayMax, "the neighbour's list has waited")
		check(lease.late <= delayMax, "the neighbour's lease has ended late")
		check(login <= loginAtRest+delayMax, "the neighbour's login has waited")
	}
}

func addTenant(s *store, root *clientv3.Client, name string) *tenant {
	t, ctx := &tenant{name: name, prefix: "/" + name + "/", store: s}, context.Background()
	certify(name, "/CN="+name)
	t.client = connectWith(credentials(name), s.Endpoints()...)
	must(root.UserAdd(ctx, name, name))
	must(root.RoleAdd(ctx, name))
	readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
	must(root.RoleGrantPermission(ctx, name, t.prefix, clientv3.GetPrefixRangeEnd(t.prefix), readWrite))
	must(root.UserGrantRole(ctx, name, name))
	// A new cluster raises its feature level once all members have reported theirs.
	await("a quota", func() bool { return s.command("quota", "set", t.prefix, "--bytes", "1GiB").Run() == nil })
	return t
}

// enableAuthentication makes the members' certificate that of an administrator.
func enableAuthentication(s *store, root *clientv3.Client) {
	ctx := context.Background()
	for _, name := range []string{"root", "host"} {
		must(root.UserAddWithOptions(ctx, name, "", &clientv3.UserAddOptions{NoPassword: true}))
		must(root.UserGrantRole(ctx, name, "root"))
	}
	must(root.AuthEnable(ctx))
	for _, member := range s.Members {
		s.awaitRead(member)
	}
}

// command is `quorate ctl` as the administrator.
func (s *store) command(words ...string) *exec.Cmd {
	flags := strings.Fields(fmt.Sprintf("ctl --cacert=ca.pem --cert=host.pem --key=host.key --dial-timeout=%v --command-timeout=%[1]v --endpoints=https://%s",
		patience, s.Members[0].Client))
	return exec.Command(s.program, append(flags, words...)...)
}

func (s *store) ctl(words ...string) []byte {
	command, complaints := s.command(words...), &strings.Builder{}
	command.Stderr = complaints
	output, err := command.Output()
	check(err == nil, "ctl %v: %v: %s", words, err, complaints)
	return output
}

// usage is a prefix's entry in `ctl quota list`.
type usage struct {
	Quota struct {
		Prefix   []byte
		BytesMax int64 `json:"bytes_max"`
	}
	Live    int64 `json:"live_bytes"`
	History int64 `json:"history_bytes"`
}

func (t *tenant) usage() usage {
	var list struct{ Quotas []usage }
	succeed(json.Unmarshal(t.store.ctl("quota", "list", "-w", "json"), &list))
	index := slices.IndexFunc(list.Quotas, func(u usage) bool { return string(u.Quota.Prefix) == t.prefix })
	check(index >= 0, "%s has no quota", t.prefix)
	u := list.Quotas[index]
	check(u.Live <= u.Quota.BytesMax && u.Live+u.History <= 2*u.Quota.BytesMax, "%s is above its quota: %+v", t.prefix, u)
	return u
}

func (t *tenant) logIn(ctx context.Context, client *clientv3.Client, password string) error {
	request := &pb.AuthenticateRequest{Name: t.name, Password: password}
	_, err := pb.NewAuthClient(client.ActiveConnection()).Authenticate(ctx, request)
	return rpctypes.Error(err)
}

// connectToFirst is for logins, which then all meet in one member's queue.
func (t *tenant) connectToFirst() *clientv3.Client {
	return connectWith(credentials(t.name), t.store.Members[0].Client)
}

func (t *tenant) slowestLogin() (slowest time.Duration) {
	client := t.connectToFirst()
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	// The handshake is not measured.
	must(client.Get(ctx, t.prefix))
	for range logins {
		began := time.Now()
		succeed(t.logIn(ctx, client, t.name))
		slowest = max(slowest, time.Since(began))
	}
	return slowest
}

// expiry is the end of a lease that is not renewed.
type expiry struct {
	due time.Time
	// late is set before revision, which is that of its key's deletion.
	late     time.Duration
	revision atomic.Int64
}

// watchLease grants a lease, and notes when its key is deleted.
func (t *tenant) watchLease(ttl time.Duration) *expiry {
	ctx, key, ttl := context.Background(), t.prefix+"leased", ttl.Truncate(time.Second)
	e := &expiry{due: time.Now().Add(ttl)}
	lease := must(t.client.Grant(ctx, int64(ttl.Seconds())))
	revision := must(t.client.Put(ctx, key, "", clientv3.WithLease(lease.ID))).Header.Revision
	go func() {
		for response := range t.client.Watch(ctx, key, clientv3.WithRev(revision+1)) {
			succeed(response.Err())
			if len(response.Events) > 0 {
				e.late = time.Since(e.due)
				e.revision.Store(response.Events[0].Kv.ModRevision)
				return
			}
		}
	}()
	return e
}

// during returns the latencies of the renewals that end during `stage`.
func (k *kubelets) during(stage func()) []time.Duration {
	first := k.renewed()
	stage()
	k.awaitRenewals(1)
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Clone(k.latencies[first:])
}

// measure prints those latencies.
func (k *kubelets) measure(name string, stage func()) {
	began := time.Now()
	latencies := k.during(stage)
	fmt.Printf("the neighbour %s: %s (%d renewals in %.0f s)\n", name, percentiles(latencies), len(latencies), time.Since(began).Seconds())
}

func percentile(latencies []time.Duration, percent int) time.Duration {
	return slices.Sorted(slices.Values(latencies))[(len(latencies)-1)*percent/100].Round(10 * time.Microsecond)
}

func percentiles(latencies []time.Duration) string {
	return fmt.Sprintf("p50 %v, p99 %v, slowest %v", percentile(latencies, 50), percentile(latencies, 99), percentile(latencies, 100))
}
