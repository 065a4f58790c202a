package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// object is a part of a line, in the format of quorate_check::revision::Operation.
type object = map[string]any

// change is what an acknowledged write did to one key.
type change struct {
	revision   int64
	key, value string
	deleted    bool
}

// worker is one client, with one request in flight.
type worker struct {
	id     int
	kv     clientv3.KV
	random *rand.Rand
	begun  time.Time
	// seen is each key's revision at this client's last read of it.
	seen    map[string]int64
	history []object
	written []change
}

// work begins with a put, so that the first request of each connection is one whose replay would show.
func (w *worker) work(requests int) error {
	kinds := []func(string) error{w.put, w.put, w.get, w.get, w.list, w.swap, w.swap, w.delete}
	next := w.put
	for range requests {
		if err := next(fmt.Sprint("k", w.random.IntN(keys))); err != nil {
			return fmt.Errorf("client %d, request %d: %w", w.id, len(w.history), err)
		}
		next = kinds[w.random.IntN(len(kinds))]
	}
	return nil
}

// record runs a call and adds it to the history. The call returns the reply.
func (w *worker) record(request object, call func(context.Context) (object, error)) error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	invoked := time.Since(w.begun)
	reply, err := call(ctx)
	if err == nil {
		w.history = append(w.history, object{
			"client": w.id, "invoke": invoked, "return": time.Since(w.begun), "request": request, "outcome": object{"ok": reply},
		})
	}
	return err
}

func reply(revision int64, succeeded bool, step any) object {
	return object{"revision": revision, "succeeded": succeeded, "steps": []any{step}}
}

// value is one that no other request writes.
func (w *worker) value() string {
	return fmt.Sprintf("%d-%d", w.id, len(w.history))
}

func (w *worker) got(kvs []*mvccpb.KeyValue) object {
	pairs := []object{}
	for _, kv := range kvs {
		w.seen[string(kv.Key)] = kv.ModRevision
		pairs = append(pairs, object{
			"key": string(kv.Key), "value": string(kv.Value),
			"create_revision": kv.CreateRevision, "mod_revision": kv.ModRevision, "version": kv.Version,
		})
	}
	return object{"got": pairs}
}

func (w *worker) get(key string) error {
	delete(w.seen, key)
	return w.read(object{"key": key}, key)
}

func (w *worker) list(string) error {
	clear(w.seen)
	return w.read(object{"key": "", "end": "\x00"}, "", clientv3.WithPrefix())
}

func (w *worker) read(span object, key string, options ...clientv3.OpOption) error {
	return w.record(object{"read": object{"range": span}}, func(ctx context.Context) (object, error) {
		response, err := w.kv.Get(ctx, key, options...)
		if err != nil {
			return nil, err
		}
		return reply(response.Header.Revision, true, w.got(response.Kvs)), nil
	})
}

func (w *worker) put(key string) error {
	value := w.value()
	txn := object{"success": []object{{"put": object{"key": key, "value": value}}}}
	return w.record(object{"txn": txn}, func(ctx context.Context) (object, error) {
		response, err := w.kv.Put(ctx, key, value)
		if err != nil {
			return nil, err
		}
		w.written = append(w.written, change{revision: response.Header.Revision, key: key, value: value})
		return reply(response.Header.Revision, true, "put"), nil
	})
}

func (w *worker) delete(key string) error {
	txn := object{"success": []object{{"delete": object{"key": key}}}}
	return w.record(object{"txn": txn}, func(ctx context.Context) (object, error) {
		response, err := w.kv.Delete(ctx, key)
		if err != nil {
			return nil, err
		}
		if response.Deleted > 0 {
			w.written = append(w.written, change{revision: response.Header.Revision, key: key, deleted: true})
		}
		return reply(response.Header.Revision, true, object{"deleted": response.Deleted}), nil
	})
}

// swap writes the key if it is as this client last read it, and otherwise reads it.
func (w *worker) swap(key string) error {
	value, expected := w.value(), w.seen[key]
	txn := object{
		"compare": []object{{"mod_revision": object{"key": key, "revision": expected}}},
		"success": []object{{"put": object{"key": key, "value": value}}},
		"failure": []object{{"get": object{"key": key}}},
	}
	return w.record(object{"txn": txn}, func(ctx context.Context) (object, error) {
		unchanged := clientv3.Compare(clientv3.ModRevision(key), "=", expected)
		response, err := w.kv.Txn(ctx).If(unchanged).Then(clientv3.OpPut(key, value)).Else(clientv3.OpGet(key)).Commit()
		if err != nil {
			return nil, err
		}
		if response.Succeeded {
			w.written = append(w.written, change{revision: response.Header.Revision, key: key, value: value})
			return reply(response.Header.Revision, true, "put"), nil
		}
		delete(w.seen, key)
		return reply(response.Header.Revision, false, w.got(response.Responses[0].GetResponseRange().Kvs)), nil
	})
}
