package main

import (
	"bytes"
	"fmt"
	"hash/crc64"
	"slices"
	"time"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/tikv/client-go/v2/rawkv"
)

func rawSteps(endpoints []string, version kvrpcpb.APIVersion) {
	client := must(rawkv.NewClientWithOpts(ctx, endpoints, rawkv.WithAPIVersion(version)))
	defer client.Close()
	client.SetAtomicForCAS(true)
	run := func(name string, steps func(*rawkv.Client)) {
		step(fmt.Sprintf("raw %v: %s", version, name), func() { steps(client) })
	}
	run("single keys", rawSingleKeys)
	run("batches and scans", func(client *rawkv.Client) { rawRanges(client, version) })
	run("time to live", rawTimeToLive)
	run("compare and swap", rawSwaps)
}

func rawSingleKeys(client *rawkv.Client) {
	key := []byte("single")
	equal("an absent key", must(client.Get(ctx, key)), nil)
	check(client.Put(ctx, key, []byte("one")))
	equal("a stored key", must(client.Get(ctx, key)), []byte("one"))
	check(client.Put(ctx, key, []byte{}))
	equal("an empty value", must(client.Get(ctx, key)), []byte{})
	check(client.Delete(ctx, key))
	equal("a deleted key", must(client.Get(ctx, key)), nil)
	holds(client.Put(ctx, bytes.Repeat(key, 2000), key) != nil, "a key of 12,000 bytes is accepted")
}

// rawRanges uses keys with every first byte, so that it crosses all regions of the key space.
func rawRanges(client *rawkv.Client, version kvrpcpb.APIVersion) {
	var keys, values [][]byte
	var sum rawkv.RawChecksum
	for first := range 255 {
		key, value := []byte{byte(first), 'k'}, fmt.Appendf(nil, "value %d", first)
		keys, values = append(keys, key), append(values, value)
		// TiKV sums the keys as it stores them, with the keyspace's prefix.
		if version == kvrpcpb.APIVersion_V2 {
			key = append([]byte("r\x00\x00\x00"), key...)
		}
		sum.Crc64Xor ^= crc64.Checksum(slices.Concat(key, value), crc64.MakeTable(crc64.ECMA))
		sum.TotalKvs++
		sum.TotalBytes += uint64(len(key) + len(value))
	}
	check(client.BatchPut(ctx, keys, values))
	equal("batch get", must(client.BatchGet(ctx, append(list("absent"), keys...))), append([][]byte{nil}, values...))
	gotKeys, gotValues, err := client.Scan(ctx, nil, nil, 1000)
	check(err)
	equal("scanned keys", gotKeys, keys)
	equal("scanned values", gotValues, values)
	gotKeys, gotValues, err = client.Scan(ctx, keys[100], keys[200], 30, rawkv.ScanKeyOnly())
	check(err)
	equal("a scan with a limit", gotKeys, keys[100:130])
	equal("bytes of values in a scan of keys", len(slices.Concat(gotValues...)), 0)
	gotKeys, _, err = client.ReverseScan(ctx, keys[200], keys[50], 1000)
	check(err)
	slices.Reverse(gotKeys)
	equal("a reverse scan", gotKeys, keys[50:200])
	equal("checksum", must(client.Checksum(ctx, nil, nil)), sum)
	check(client.BatchDelete(ctx, keys[:10]))
	check(client.DeleteRange(ctx, keys[20], keys[250]))
	gotKeys, _, err = client.Scan(ctx, nil, nil, 1000)
	check(err)
	equal("keys left", gotKeys, slices.Concat(keys[10:20], keys[250:]))
	check(client.BatchDelete(ctx, gotKeys))
}

func rawTimeToLive(client *rawkv.Client) {
	keys := list("ttl/long", "ttl/none", "ttl/short")
	check(client.BatchPutWithTTL(ctx, keys[:2], keys[:2], []uint64{1000, 0}))
	check(client.PutWithTTL(ctx, keys[2], keys[2], 1))
	left := *must(client.GetKeyTTL(ctx, keys[0]))
	holds(left > 900 && left <= 1000, "%d s left of 1000", left)
	equal("the TTL of a key without one", *must(client.GetKeyTTL(ctx, keys[1])), 0)
	for deadline := time.Now().Add(10 * time.Second); must(client.Get(ctx, keys[2])) != nil; time.Sleep(50 * time.Millisecond) {
		holds(time.Now().Before(deadline), "a key outlives its TTL of 1 s by 9 s")
	}
	equal("the TTL of an expired key", must(client.GetKeyTTL(ctx, keys[2])), nil)
	scanned, _, err := client.Scan(ctx, []byte("ttl/"), []byte("ttl0"), 10)
	check(err)
	equal("keys after the expiry", scanned, keys[:2])
	check(client.BatchDelete(ctx, keys))
}

func rawSwaps(client *rawkv.Client) {
	key := []byte("swap")
	swap := func(expected, value, previous []byte, succeeds bool) {
		got, swapped, err := client.CompareAndSwap(ctx, key, expected, value)
		check(err)
		equal("swapped", swapped, succeeds)
		equal("the previous value", got, previous)
	}
	one, two := []byte("one"), []byte("two")
	swap(one, two, nil, false)
	swap(nil, one, nil, true)
	swap(nil, two, one, false)
	swap(two, two, one, false)
	swap(one, []byte{}, one, true)
	swap(nil, two, []byte{}, false)
	check(client.Delete(ctx, key))
}

func rawLargeValues(endpoints []string) {
	client := must(rawkv.NewClientWithOpts(ctx, endpoints))
	defer client.Close()
	key, value := []byte("large"), bytes.Repeat([]byte("12345"), 1<<20)
	check(client.Put(ctx, key, value))
	holds(client.Put(ctx, key, make([]byte, 12<<20)) != nil, "a value of 12 MiB is accepted")
	holds(bytes.Equal(must(client.Get(ctx, key)), value), "a value of 5 MiB comes back changed")
	check(client.Delete(ctx, key))
}
