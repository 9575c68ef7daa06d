package command_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/ops/command"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An interruptingDriver ends a context after a commit.
type interruptingDriver struct {
	driver.Driver
	interrupt context.CancelFunc
}

func (d interruptingDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	defer d.interrupt()
	return d.Driver.Transact(ctx, body)
}

type unclosedWrapper struct{ store.Wrapper }

func (unclosedWrapper) Close() error { return nil }

// newInterruptedStore returns a store with the owner order-1, and a context that ends after the next commit.
func newInterruptedStore(t *testing.T) (context.Context, unclosedWrapper) {
	db := memory.New()
	event := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("1")}
	_, err := db.CommitOwner(t.Context(), durable.Commit{Owner: "order-1", Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(event)})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	d := interruptingDriver{engine.DriverOf(db.Store), cancel}
	return ctx, unclosedWrapper{store.Wrap(engine.New(d, engine.Options{BusyTimeout: time.Minute, OneWriter: true}))}
}

func TestInterruptedErasureSaysThatItHasBegun(t *testing.T) {
	for _, target := range []string{"owner/order-1", "-id order-1"} {
		ctx, db := newInterruptedStore(t)
		program := command.Program{Open: func(context.Context, command.Request) (command.Backend, error) { return db, nil }}
		erase := func(ctx context.Context, wantCode int) string {
			var out strings.Builder
			args := strings.Fields("erase shop://store -operator ann -reason asked " + target)
			assert.Equal(t, wantCode, command.Run(ctx, program, args, nil, &out, &out), "%s: %s", target, &out)
			return out.String()
		}
		out := erase(ctx, 2)
		assert.Regexp(t, `has begun and has closed the owner for good.*the second run finishes it\n$`, out)
		assert.NotContains(t, out, "not taken")
		erase(t.Context(), 0)
		closing, err := db.ReadClosing(t.Context(), "order-1")
		require.NoError(t, err)
		assert.Equal(t, "ann", closing.ErasedBy)
	}
}

func TestInterruptedEraseOwnerHasAnUnknownOutcome(t *testing.T) {
	ctx, db := newInterruptedStore(t)
	_, err := db.EraseOwner(ctx, durable.EndOwner{Owner: "order-1", Operator: "ann"})
	assert.ErrorIs(t, err, countersign.ErrUnknownOutcome)
	assert.ErrorIs(t, err, context.Canceled)
}
