package main

import (
	"encoding/binary"
	"io"
	"os"

	"github.com/hashicorp/raft"
	sm "github.com/lni/dragonboat/v4/statemachine"
)

// commitBatch stands in for a database's transaction: one write and one sync of the applied index,
// the count of commands and the last batch. Each run begins with a new file.
func commitBatch(file *os.File, index, count uint64, commands [][]byte) error {
	record := binary.LittleEndian.AppendUint64(nil, index)
	record = binary.LittleEndian.AppendUint64(record, count)
	for _, command := range commands {
		record = append(record, command...)
	}
	if _, err := file.WriteAt(record, 0); err != nil {
		return err
	}
	return file.Sync()
}

// hashicorpDisk commits each batch to a file.
type hashicorpDisk struct {
	hashicorpCount
	file *os.File
}

var _ raft.BatchingFSM = (*hashicorpDisk)(nil)

func (d *hashicorpDisk) ApplyBatch(batch []*raft.Log) []any {
	commands := make([][]byte, len(batch))
	for place, entry := range batch {
		commands[place] = entry.Data
	}
	d.count += uint64(len(batch))
	if err := commitBatch(d.file, batch[len(batch)-1].Index, d.count, commands); err != nil {
		panic(err)
	}
	return make([]any, len(batch))
}

// dragonboatDisk commits each batch to a file.
type dragonboatDisk struct {
	path  string
	file  *os.File
	count uint64
}

func (d *dragonboatDisk) Open(<-chan struct{}) (index uint64, err error) {
	d.file, err = os.Create(d.path)
	return 0, err
}

func (d *dragonboatDisk) Update(batch []sm.Entry) ([]sm.Entry, error) {
	commands := make([][]byte, len(batch))
	for place, entry := range batch {
		commands[place] = entry.Cmd
	}
	d.count += uint64(len(batch))
	return batch, commitBatch(d.file, batch[len(batch)-1].Index, d.count, commands)
}

func (d *dragonboatDisk) Lookup(any) (any, error) { return d.count, nil }

func (d *dragonboatDisk) Sync() error { return d.file.Sync() }

func (d *dragonboatDisk) PrepareSnapshot() (any, error) { return d.count, nil }

func (d *dragonboatDisk) SaveSnapshot(count any, to io.Writer, _ <-chan struct{}) error {
	return binary.Write(to, binary.LittleEndian, count)
}

func (d *dragonboatDisk) RecoverFromSnapshot(from io.Reader, _ <-chan struct{}) error {
	return binary.Read(from, binary.LittleEndian, &d.count)
}

func (d *dragonboatDisk) Close() error { return d.file.Close() }
