package engine_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/internal/contended"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

// A lockRecorder passes for a server that queues for locks, and notes the table of each locking read.
type lockRecorder struct {
	driver.Driver
	tables []string
}

type queueingTx = contended.Tx

type lockRecorderTx struct {
	driver.Tx
	queueingTx
	recorder *lockRecorder
}

func (d *lockRecorder) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return d.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		return body(ctx, lockRecorderTx{Tx: tx, recorder: d})
	})
}

func (lockRecorderTx) ExpectRivals() {}

func (tx lockRecorderTx) Read(ctx context.Context, reads ...*driver.Read) error {
	for _, r := range reads {
		if r.Lock {
			tx.recorder.tables = append(tx.recorder.tables, r.Table.Name)
		}
	}
	return tx.Tx.Read(ctx, reads...)
}

// All pods that follow the feed queue for its row. If they held owners meanwhile, commands would wait for that queue.
func TestLookAtTheFeedHoldsNoOwnerWhileItWaits(t *testing.T) {
	other := memory.New().Store
	recorder := &lockRecorder{Driver: engine.DriverOf(other)}
	b := &feedBench{T: t, reader: engine.New(recorder, engine.Options{Remote: true})}
	owner := b.createOwner(other)
	assert.Equal(t, []string{owner}, b.read(0))
	assert.Equal(t, []string{"sequences", "owners"}, recorder.tables)
}
