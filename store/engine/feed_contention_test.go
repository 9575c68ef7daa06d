package engine_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A fewLocksDriver fails transactions that lock many rows, as MongoDB does if those rows keep changing.
type fewLocksDriver struct {
	driver.Driver
	failures int
}

type fewLocksTx struct {
	driver.Tx
	failures *int
}

func (d *fewLocksDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return d.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
		return body(ctx, fewLocksTx{tx, &d.failures})
	})
}

func (tx fewLocksTx) Read(ctx context.Context, reads ...*driver.Read) error {
	err := tx.Tx.Read(ctx, reads...)
	for _, r := range reads {
		if r.Lock && r.Found.Len() > 20 {
			*tx.failures++
			return &store.BusyError{}
		}
	}
	return err
}

func TestFeedIsNumberedAlthoughLargeBatchesAreBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		writer := memory.New()
		d := &fewLocksDriver{Driver: engine.DriverOf(writer.Store)}
		reader := engine.New(d, engine.Options{BusyTimeout: time.Minute, Remote: true})
		for position := range uint64(2) {
			want := map[string]uint64{}
			for n := range 50 {
				_, err := writer.CommitOwner(t.Context(), durable.Commit{
					Owner: fmt.Sprint(n), Create: true, ExpectedPosition: position, Inbox: durable.Inbox{ID: fmt.Sprint(position)},
					State: durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1}),
				})
				require.NoError(t, err)
				want[fmt.Sprint(n)] = position + 1
			}
			got := map[string]uint64{}
			for move, err := range projection.Moves(t.Context(), reader, 0) {
				require.NoError(t, err)
				got[move.Owner] = move.Position
			}
			assert.Equal(t, want, got)
		}
		assert.Equal(t, 1, d.failures, "the second read does not try a large batch")
	})
}
