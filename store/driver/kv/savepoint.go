package kv

import (
	"bytes"
	"context"
	"slices"

	"github.com/countersign/countersign/internal/port/savepoint"
)

// An undoLog is a savepoint: a [Writer] that remembers what it overwrites.
type undoLog struct {
	Writer
	tx     *joined
	before []undoEntry
}

// An undoEntry has a nil value if the key did not exist.
type undoEntry struct{ key, value []byte }

// Savepoint implements [savepoint.Setter].
func (j *joined) Savepoint(ctx context.Context) (context.Context, savepoint.Point, error) {
	if err := j.Writable(ctx); err != nil {
		return nil, nil, err
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	log := &undoLog{Writer: j.writer, tx: j}
	j.writer = log
	return ctx, log, nil
}

func (u *undoLog) remember(key []byte) error {
	value, err := u.Get(key)
	if err == nil {
		u.before = append(u.before, undoEntry{key: bytes.Clone(key), value: bytes.Clone(value)})
	}
	return err
}

func (u *undoLog) Put(key, value []byte) error {
	if err := u.remember(key); err != nil {
		return err
	}
	return u.Writer.Put(key, value)
}

func (u *undoLog) Delete(key []byte) error {
	if err := u.remember(key); err != nil {
		return err
	}
	return u.Writer.Delete(key)
}

// Release implements [savepoint.Point].
func (u *undoLog) Release(context.Context) error {
	u.tx.mu.Lock()
	defer u.tx.mu.Unlock()
	u.tx.writer = u.Writer
	return u.tx.done
}

// Rollback implements [savepoint.Point].
func (u *undoLog) Rollback(context.Context, error) error {
	j := u.tx
	j.mu.Lock()
	defer j.mu.Unlock()
	j.writer = u.Writer
	if j.done != nil {
		return j.done
	}
	for _, entry := range slices.Backward(u.before) {
		if err := entry.restore(j.writer); err != nil {
			j.broken = err
			j.done = err
			return err
		}
	}
	return nil
}

func (e undoEntry) restore(w Writer) error {
	if e.value == nil {
		return w.Delete(e.key)
	}
	return w.Put(e.key, e.value)
}
