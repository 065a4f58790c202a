package main

import (
	"context"
	"log"
	"maps"
	"math"
	"os"
	"os/exec"
	"strings"
	"time"

	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/tikv"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
	"github.com/tikv/client-go/v2/txnkv/txnlock"
)

// The client retries some refusals for a long time. A call that has not ended has not succeeded.
const retryTime = 3 * time.Second

// calls has the client's calls by name. Their transactions have begun, so each needs only a store.
type calls map[string]func(context.Context) error

func second[T any](_ T, err error) error { return err }

func third[T, U any](_ T, _ U, err error) error { return err }

func unlessMissing(err error) error {
	if tikverr.IsErrNotFound(err) {
		return nil
	}
	return err
}

// keyCalls reads and writes the keys that begin with prefix. Each counts against a rate of requests.
func keyCalls(raw *rawkv.Client, client *txnkv.Client, prefix string) calls {
	first, last, value := key(prefix, 50), key(prefix, 59), []byte("taken")
	keys := [][]byte{first}
	reader := func() *transaction.KVTxn { return must(client.Begin()) }
	writer := func(number int, options ...tikv.TxnOption) *transaction.KVTxn {
		txn := must(client.Begin(options...))
		check(txn.Set(key(prefix, number), value))
		return txn
	}
	get, batchGet, scan, reverse, lock := reader(), reader(), reader(), reader(), reader()
	twoPhase, async, onePhase, pipelined := writer(60), writer(61), writer(62), writer(63, tikv.WithPipelinedMemDB())
	lock.SetPessimistic(true)
	async.SetEnableAsyncCommit(true)
	onePhase.SetEnable1PC(true)
	store := tikv.StoreProbe{KVStore: client.KVStore}
	raw.SetAtomicForCAS(true)
	return calls{
		"raw Get":            func(ctx context.Context) error { return second(raw.Get(ctx, first)) },
		"raw BatchGet":       func(ctx context.Context) error { return second(raw.BatchGet(ctx, keys)) },
		"raw GetKeyTTL":      func(ctx context.Context) error { return second(raw.GetKeyTTL(ctx, first)) },
		"raw Scan":           func(ctx context.Context) error { return third(raw.Scan(ctx, first, last, 9)) },
		"raw ReverseScan":    func(ctx context.Context) error { return third(raw.ReverseScan(ctx, last, first, 9)) },
		"raw Checksum":       func(ctx context.Context) error { return second(raw.Checksum(ctx, first, last)) },
		"raw Put":            func(ctx context.Context) error { return raw.Put(ctx, first, value) },
		"raw BatchPut":       func(ctx context.Context) error { return raw.BatchPut(ctx, keys, [][]byte{value}) },
		"raw Delete":         func(ctx context.Context) error { return raw.Delete(ctx, first) },
		"raw BatchDelete":    func(ctx context.Context) error { return raw.BatchDelete(ctx, keys) },
		"raw DeleteRange":    func(ctx context.Context) error { return raw.DeleteRange(ctx, first, last) },
		"raw CompareAndSwap": func(ctx context.Context) error { return third(raw.CompareAndSwap(ctx, first, nil, value)) },
		"Get":                func(ctx context.Context) error { return unlessMissing(second(get.Get(ctx, first))) },
		"BatchGet":           func(ctx context.Context) error { return second(batchGet.BatchGet(ctx, keys)) },
		"Iter":               func(context.Context) error { return second(scan.Iter(first, last)) },
		"IterReverse":        func(context.Context) error { return second(reverse.IterReverse(last, first)) },
		"LockKeys":           func(ctx context.Context) error { return lock.LockKeysWithWaitTime(ctx, 1, first) },
		"Commit":             twoPhase.Commit,
		"async Commit":       async.Commit,
		"one-phase Commit":   onePhase.Commit,
		"pipelined Commit":   pipelined.Commit,
		"ScanLocks":          func(ctx context.Context) error { return second(store.ScanLocks(ctx, first, last, get.StartTS())) },
		"DeleteRange":        func(ctx context.Context) error { return second(client.DeleteRange(ctx, first, last, 1)) },
		"UnsafeDestroyRange": func(ctx context.Context) error { return client.UnsafeDestroyRange(ctx, first, last) },
	}
}

// otherCalls has the later steps of a transaction, a split, and the calls that concern all tenants.
func otherCalls(client *txnkv.Client, prefix string) calls {
	first := key(prefix, 70)
	committer := func() transaction.CommitterProbe {
		txn := must(client.Begin())
		check(txn.Set(first, []byte("taken")))
		it := must(transaction.TxnProbe{KVTxn: txn}.NewCommitter(1))
		it.SetCommitTS(must(client.GetTimestamp(ctx)))
		return it
	}
	commit, rollback, unlock := committer(), committer(), committer()
	now := commit.GetStartTS()
	lock := &txnlock.Lock{Key: first, Primary: key(prefix, 71), TxnID: now}
	store := tikv.StoreProbe{KVStore: client.KVStore}
	resolver, pd := store.NewLockResolver(), client.GetPDClient()
	return calls{
		"commit of locks": commit.CommitMutations,
		"rollback":        rollback.CleanupMutations,
		"pessimistic rollback": func(ctx context.Context) error {
			return unlock.PessimisticRollbackMutations(ctx, unlock.GetMutations())
		},
		"heartbeat":          func(ctx context.Context) error { return second(store.SendTxnHeartbeat(ctx, first, now, 1)) },
		"status":             func(context.Context) error { return second(client.GetLockResolver().GetTxnStatus(now, now, first)) },
		"resolution":         func(ctx context.Context) error { return resolver.ResolveLock(ctx, lock) },
		"SplitRegions":       func(ctx context.Context) error { return second(client.SplitRegions(ctx, [][]byte{first}, false, nil)) },
		"PD's SplitRegions":  func(ctx context.Context) error { return second(pd.SplitRegions(ctx, [][]byte{first})) },
		"PD's ScatterRegion": func(ctx context.Context) error { return second(pd.ScatterRegions(ctx, []uint64{math.MaxUint32})) },
		"safe point":         func(ctx context.Context) error { return second(pd.UpdateGCSafePoint(ctx, now)) },
		"service safe point": func(ctx context.Context) error { return second(pd.UpdateServiceGCSafePoint(ctx, "job", 9, now)) },
		"external timestamp": func(ctx context.Context) error { return pd.SetExternalTimestamp(ctx, now) },
	}
}

// succeeding makes all calls at once, and returns the names of those that return no error.
func (all calls) succeeding() []string {
	limited, cancel := context.WithTimeout(ctx, retryTime)
	defer cancel()
	succeeded := make(chan string, len(all))
	for name, call := range all {
		go func() {
			if call(limited) == nil {
				succeeded <- name
			}
		}()
	}
	<-limited.Done()
	var names []string
	for len(succeeded) > 0 {
		names = append(names, <-succeeded)
	}
	return names
}

func refuseForeignCalls(raw *rawkv.Client, client *txnkv.Client) {
	all := keyCalls(raw, client, "other/")
	maps.Copy(all, otherCalls(client, "other/"))
	var wrong []string
	for name, call := range all {
		if err := call(ctx); err == nil || !strings.Contains(err.Error(), "permission denied") {
			log.Printf("%s: %v", name, err)
			wrong = append(wrong, name)
		}
	}
	if len(wrong) > 0 {
		log.Fatalf("these calls are not refused outside the grants: %q", wrong)
	}
}

// An async commit has committed once all its keys are locked. The tenant meets one whose secondary
// key it may not read. If it took that refusal for a missing lock, it would roll the primary back.
func keepAsyncCommit(tenant, root *txnkv.Client) {
	keys := [][]byte{[]byte("app/async"), []byte("other/async")}
	txn := must(root.Begin())
	for _, it := range keys {
		check(txn.Set(it, []byte("kept")))
	}
	dead := must(transaction.TxnProbe{KVTxn: txn}.NewCommitter(1))
	dead.SetPrimaryKey(keys[0])
	dead.SetUseAsyncCommit()
	dead.SetMaxCommitTS(math.MaxUint64)
	dead.SetLockTTL(1)
	check(dead.PrewriteAllMutations(ctx))
	_, err := must(tenant.Begin()).Get(ctx, keys[0])
	if found := must(must(root.Begin()).BatchGet(ctx, keys)); len(found) != len(keys) {
		log.Fatalf("%d keys are left of a transaction that committed %d", len(found), len(keys))
	}
	refused("the resolution of an async commit", err)
}

func refuseCallsAboveTheRate(raw *rawkv.Client, client *txnkv.Client) {
	all := keyCalls(raw, client, "app/")
	began := time.Now()
	ctl("quota rate app --requests 1")
	names := all.succeeding()
	// The burst, and one call for each second.
	if len(names) > 3+int(time.Since(began).Seconds()) {
		log.Fatalf("too many calls succeed at a rate of one each second: %q", names)
	}
	ctl("quota rate app --requests 0")
}

func refuseCallsOfDeletedUser(raw *rawkv.Client, client *txnkv.Client) {
	all := keyCalls(raw, client, "app/deleted/")
	maps.Copy(all, otherCalls(client, "app/deleted/"))
	ctl("user delete app")
	if names := all.succeeding(); len(names) > 0 {
		log.Fatalf("these calls succeed for a deleted user: %q", names)
	}
}

func ctl(line string) {
	words := append(strings.Split(os.Getenv("CTL"), "\n"), strings.Fields(line)...)
	if said, err := exec.Command(words[0], words[1:]...).CombinedOutput(); err != nil {
		log.Fatalf("ctl %s: %v: %s", line, err, said)
	}
}
