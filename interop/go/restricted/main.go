// Restricted uses TiKV's Go client with a certificate whose user may read and write only the keys
// that begin with "app/", and the keyspace "shop". See interop/tikv_clients/restricted.py.
//
//	restricted HOST:PORT DIRECTORY-OF-THE-CERTIFICATE
//
// Root's certificate is in the directory "root" beside that one. The variable CTL has the words of
// `quorate ctl` as root, one on each line. The program ends by deleting its user.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/tikv/client-go/v2/config"
	"github.com/tikv/client-go/v2/rawkv"
	"github.com/tikv/client-go/v2/txnkv"
	"github.com/tikv/client-go/v2/txnkv/transaction"
)

const keyCount = 40

var ctx = context.Background()

func main() {
	endpoints, files := strings.Split(os.Args[1], ","), os.Args[2]
	security := config.NewSecurity(files+"/ca.crt", files+"/tls.crt", files+"/tls.key", nil)
	config.UpdateGlobal(func(it *config.Config) { it.Security = security })

	raw := must(rawkv.NewClient(ctx, endpoints, security))
	useRaw(raw, "app/", "app0")
	_, _, err := raw.Scan(ctx, []byte("app/"), nil, 1000)
	refused("a raw scan without an end", err)

	client := must(txnkv.NewClient(endpoints))
	useTransactions(client, "app/", "app0")
	txn := must(client.Begin())
	check(txn.Set([]byte("app/00"), []byte("half")))
	check(txn.Set([]byte("other/1"), []byte("taken")))
	refused("a commit", txn.Commit(ctx))

	v2 := kvrpcpb.APIVersion_V2
	options := []rawkv.ClientOpt{rawkv.WithSecurity(security), rawkv.WithAPIVersion(v2)}
	useRaw(must(rawkv.NewClientWithOpts(ctx, endpoints, append(options, rawkv.WithKeyspace("shop"))...)), "k", "")
	useTransactions(must(txnkv.NewClient(endpoints, txnkv.WithAPIVersion(v2), txnkv.WithKeyspace("shop"))), "k", "")
	_, err = must(rawkv.NewClientWithOpts(ctx, endpoints, options...)).Get(ctx, []byte("k"))
	refused("a get in another keyspace", err)

	root := filepath.Join(files, "..", "root")
	config.UpdateGlobal(func(it *config.Config) {
		it.Security = config.NewSecurity(root+"/ca.crt", root+"/tls.crt", root+"/tls.key", nil)
	})
	keepAsyncCommit(client, must(txnkv.NewClient(endpoints)))
	refuseForeignCalls(raw, client)
	refuseCallsAboveTheRate(raw, client)
	refuseCallsOfDeletedUser(raw, client)
	fmt.Println("restricted: ok")
}

func key(prefix string, number int) []byte {
	return fmt.Appendf(nil, "%s%02d", prefix, number)
}

func useRaw(raw *rawkv.Client, prefix, end string) {
	for number := range keyCount {
		check(raw.Put(ctx, key(prefix, number), []byte("raw")))
	}
	forward, _, err := raw.Scan(ctx, []byte(prefix), []byte(end), 1000)
	check(err)
	backward, _, err := raw.ReverseScan(ctx, key(prefix, keyCount), []byte(prefix), 1000)
	check(err)
	if len(forward) != keyCount || len(backward) != keyCount {
		log.Fatalf("raw scans of %s find %d and %d keys", prefix, len(forward), len(backward))
	}
	check(raw.DeleteRange(ctx, []byte(prefix), []byte(end)))
}

// The reader meets the locks of a client that has died, and resolves them region by region.
func useTransactions(client *txnkv.Client, prefix, end string) {
	writing := func(value string) *transaction.KVTxn {
		txn := must(client.Begin())
		for number := range keyCount {
			check(txn.Set(key(prefix, number), []byte(value)))
		}
		return txn
	}
	check(writing("kept").Commit(ctx))
	must(client.SplitRegions(ctx, [][]byte{key(prefix, keyCount/2)}, true, nil))
	dead := must(transaction.TxnProbe{KVTxn: writing("lost")}.NewCommitter(1))
	dead.SetLockTTL(1)
	check(dead.PrewriteAllMutations(ctx))

	found := 0
	for pairs := must(must(client.Begin()).Iter([]byte(prefix), []byte(end))); pairs.Valid(); check(pairs.Next()) {
		if string(pairs.Value()) == "kept" {
			found++
		}
	}
	if found != keyCount {
		log.Fatalf("a scan of %s finds %d values", prefix, found)
	}
	check(writing("last").Commit(ctx))
}

func refused(what string, err error) {
	if err == nil || !strings.Contains(err.Error(), "permission denied") {
		log.Fatalf("%s outside the grants: %v", what, err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}
