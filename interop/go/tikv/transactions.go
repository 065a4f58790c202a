package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	tikverr "github.com/tikv/client-go/v2/error"
	"github.com/tikv/client-go/v2/kv"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
)

// A commit protocol, under the name that the client reports after a commit.
var protocols = []string{"2pc", "async_commit", "1pc"}

func connect(endpoints []string, version kvrpcpb.APIVersion) *txnkv.Client {
	return must(txnkv.NewClient(endpoints, txnkv.WithAPIVersion(version)))
}

func transactionSteps(endpoints []string, version kvrpcpb.APIVersion) {
	client := connect(endpoints, version)
	defer client.Close()
	run := func(name string, steps func(*txnkv.Client)) {
		step(fmt.Sprintf("transactions %v: %s", version, name), func() { steps(client) })
	}
	run("split", func(client *txnkv.Client) {
		equal("new regions", len(must(client.SplitRegions(ctx, list("d/2", "m/2", "s/0300", "s/0600"), true, nil))), 4)
	})
	for _, pessimistic := range []bool{false, true} {
		for _, protocol := range protocols {
			run(fmt.Sprintf("%s, pessimistic %v", protocol, pessimistic), func(client *txnkv.Client) { commits(client, protocol, pessimistic) })
		}
	}
	run("conflicts", conflicts)
	run("scans", scans)
	run("lock waits", lockWaits)
	run("deadlock", deadlock)
	run("deleted ranges", deletedRanges)
	run("shared locks", func(client *txnkv.Client) { openShared(client)() })
	run("a start ahead of the clock", lockAhead)
	if version == kvrpcpb.APIVersion_V1 {
		run("refusals", refusals)
	}
}

func begin(client *txnkv.Client, protocol string, pessimistic bool) (*transaction.KVTxn, error) {
	txn, err := client.Begin()
	if err == nil {
		txn.SetPessimistic(pessimistic)
		txn.SetEnableAsyncCommit(protocol != "2pc")
		txn.SetEnable1PC(protocol == "1pc")
	}
	return txn, err
}

// lock takes pessimistic locks, and returns the newest values of the keys.
func lock(client *txnkv.Client, txn *transaction.KVTxn, waitMillis int64, keys ...[]byte) (map[string]kv.ReturnedValue, error) {
	now, err := client.GetTimestamp(ctx)
	if err != nil {
		return nil, err
	}
	request := kv.NewLockCtx(now, waitMillis, time.Now())
	request.ResourceGroupTag = []byte("tag")
	request.InitReturnValues(len(keys))
	err = txn.LockKeys(ctx, request, keys...)
	return request.Values, err
}

func write(client *txnkv.Client, value string, keys ...[]byte) {
	txn := must(client.Begin())
	for _, key := range keys {
		check(txn.Set(key, []byte(value)))
	}
	check(txn.Commit(ctx))
}

func read(txn *transaction.KVTxn, key []byte) string {
	entry, err := txn.Get(ctx, key)
	if tikverr.IsErrNotFound(err) {
		return "absent"
	}
	return string(must(entry, err).Value)
}

// commits checks that the server follows the protocol: the client would fall back silently.
func commits(client *txnkv.Client, protocol string, pessimistic bool) {
	keys := list("m/1", "m/3")
	if protocol == "1pc" {
		keys = list("m/3", "m/4")
	}
	write(client, "old", keys...)
	before, txn := must(client.Begin()), must(begin(client, protocol, pessimistic))
	var info transaction.TxnInfo
	txn.SetCommitCallback(func(report string, _ error) { check(json.Unmarshal([]byte(report), &info)) })
	if pessimistic {
		equal("the locked value", string(must(lock(client, txn, kv.LockAlwaysWait, keys...))[string(keys[0])].Value), "old")
	}
	check(txn.Set(keys[0], []byte("new")))
	check(txn.Delete(keys[1]))
	check(txn.Commit(ctx))
	equal("the protocol", info.TxnCommitMode, protocol)
	after := must(client.Begin())
	equal("an earlier snapshot", []string{read(before, keys[0]), read(before, keys[1])}, []string{"old", "old"})
	equal("a later snapshot", []string{read(after, keys[0]), read(after, keys[1])}, []string{"new", "absent"})
}

func conflicts(client *txnkv.Client) {
	key := []byte("conflict")
	loser := must(client.Begin())
	write(client, "winner", key)
	check(loser.Set(key, []byte("loser")))
	err := loser.Commit(ctx)
	holds(tikverr.IsErrWriteConflict(err), "the second writer got %v", err)
	insert := must(client.Begin())
	check(insert.GetMemBuffer().SetWithFlags(key, []byte("again"), kv.SetPresumeKeyNotExists))
	err = insert.Commit(ctx)
	holds(tikverr.IsErrKeyExist(err), "an insert of a stored key got %v", err)
	equal("the value", read(must(client.Begin()), key), "winner")
}

func scanned(txn *transaction.KVTxn, from, to string, reverse bool) (keys [][]byte) {
	iterator := must(txn.Iter([]byte(from), []byte(to)))
	if reverse {
		iterator = must(txn.IterReverse([]byte(to), []byte(from)))
	}
	for ; iterator.Valid(); check(iterator.Next()) {
		keys = append(keys, slices.Clone(iterator.Key()))
	}
	return keys
}

func numbered(count int) (keys [][]byte) {
	for number := range count {
		keys = append(keys, fmt.Appendf(nil, "s/%04d", number))
	}
	return keys
}

// scans reads more keys than the client asks for at once, from three regions.
func scans(client *txnkv.Client) {
	keys := numbered(1000)
	write(client, "value", keys...)
	txn := must(client.Begin())
	equal("a scan", scanned(txn, "s/", "s0", false), keys)
	backwards := scanned(txn, "s/0100", "s/0900", true)
	slices.Reverse(backwards)
	equal("a reverse scan", backwards, keys[100:900])
	equal("pairs of a batch get", len(must(txn.BatchGet(ctx, append(list("absent"), keys...)))), len(keys))
}

func lockWaits(client *txnkv.Client) {
	key := []byte("wait")
	holder, waiter := must(begin(client, "2pc", true)), must(begin(client, "2pc", true))
	must(lock(client, holder, kv.LockAlwaysWait, key))
	_, err := lock(client, waiter, kv.LockNoWait, key)
	holds(errors.Is(err, tikverr.ErrLockAcquireFailAndNoWaitSet), "without a wait: %v", err)
	_, err = lock(client, waiter, 100, key)
	holds(errors.Is(err, tikverr.ErrLockWaitTimeout), "with a wait of 100 ms: %v", err)
	equal("a read under a pessimistic lock", read(must(client.Begin()), key), "absent")
	check(holder.Set(key, []byte("first")))
	committed := make(chan error)
	time.AfterFunc(100*time.Millisecond, func() { committed <- holder.Commit(ctx) })
	values, err := lock(client, waiter, kv.LockAlwaysWait, key)
	if tikverr.IsErrWriteConflict(err) {
		// The commit is newer than the waiter's timestamp, so the waiter asks again, as TiDB does.
		values, err = lock(client, waiter, kv.LockAlwaysWait, key)
	}
	check(<-committed)
	equal("the value after the wait", string(must(values, err)[string(key)].Value), "first")
	check(waiter.Rollback())
}

// deadlock crosses two regions. The client would wait for ever if the server did not find it.
func deadlock(client *txnkv.Client) {
	keys := list("d/1", "d/3")
	txns := []*transaction.KVTxn{must(begin(client, "2pc", true)), must(begin(client, "2pc", true))}
	for i, txn := range txns {
		must(lock(client, txn, kv.LockAlwaysWait, keys[i]))
	}
	results := make(chan error)
	for i, txn := range txns {
		go func() {
			_, err := lock(client, txn, 10_000, keys[1-i])
			results <- errors.Join(err, txn.Rollback())
		}()
	}
	var found *tikverr.ErrDeadlock
	first, second := <-results, <-results
	holds(errors.As(errors.Join(first, second), &found), "no deadlock is reported: %v; %v", first, second)
	equal("edges of the cycle", len(found.WaitChain), 2)
	equal("the tag of an edge", string(found.WaitChain[0].ResourceGroupTag), "tag")
}

func deletedRanges(client *txnkv.Client) {
	keys := numbered(1000)
	must(client.DeleteRange(ctx, keys[100], keys[400], 2))
	check(client.UnsafeDestroyRange(ctx, keys[500], keys[900]))
	equal("keys left", scanned(must(client.Begin()), "s/", "s0", false), slices.Concat(keys[:100], keys[400:500], keys[900:]))
}

func collectsGarbage(client *txnkv.Client) {
	defer client.Close()
	key := []byte("garbage")
	write(client, "old", key)
	old := must(client.GetTimestamp(ctx))
	write(client, "new", key)
	abandoned := must(begin(client, "2pc", true))
	must(lock(client, abandoned, kv.LockAlwaysWait, key))
	point := must(client.GetTimestamp(ctx))
	equal("the safe point", must(client.GC(ctx, point)), point)
	equal("a safe point that goes back", must(client.GC(ctx, old)), point)
	check(abandoned.Set(key, []byte("late")))
	holds(abandoned.Commit(ctx) != nil, "a transaction from before the safe point commits")
	equal("the newest value", read(must(client.Begin()), key), "new")
	for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(100 * time.Millisecond) {
		entry, err := client.GetSnapshot(old).Get(ctx, key)
		if err != nil {
			holds(!tikverr.IsErrNotFound(err), "a read below the safe point is told that the key is absent")
			return
		}
		equal("a read below the safe point", string(entry.Value), "old")
		holds(time.Now().Before(deadline), "reads below the safe point are still served after 30 s")
	}
}
