package differential

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// On a server, a record that an open transaction has written holds up only those who need it,
// although requests share transactions.
func TestHeldRecordsHoldUpNobodyElse(t *testing.T) {
	t.Parallel()
	shop := countersign.Namespace{EventStore: "shop", Name: "eu"}
	event := func(sequence string) eventlog.AppendEvents {
		return eventlog.AppendEvents{Sequence: eventlog.Sequence{Namespace: shop, Name: sequence}, Events: []eventlog.Event{{Type: "noted", Source: "s", Content: []byte("1")}}}
	}
	withReceipt := func(sequence, occurrence string) receipt.AppendWithReceipt {
		return receipt.AppendWithReceipt{AppendEvents: event(sequence), Occurrence: occurrence, Effect: "e"}
	}
	types := func(names ...string) eventlog.RegisterEventTypes {
		req := eventlog.RegisterEventTypes{EventStore: "shop"}
		for _, name := range names {
			req.Types = append(req.Types, eventlog.EventType{ID: name, Schema: []byte("true")})
		}
		return req
	}
	cases := map[string]struct {
		held      func(ctx context.Context, db store.Backend) error // also by whoever needs the record
		neighbour func(ctx context.Context, db store.Backend, n int) error
	}{
		"a receipt": {
			func(ctx context.Context, db store.Backend) error {
				_, err := db.AppendWithReceipt(ctx, withReceipt("held", "held"))
				return err
			},
			func(ctx context.Context, db store.Backend, n int) error {
				_, err := db.AppendWithReceipt(ctx, withReceipt("free", fmt.Sprint(n)))
				return err
			},
		},
		"a receipt without events": {
			func(ctx context.Context, db store.Backend) error {
				_, err := db.RecordEffect(ctx, receipt.RecordEffect{Effect: receipt.Effect{Key: withReceipt("", "alone").Key()}})
				return err
			},
			func(ctx context.Context, db store.Backend, n int) error {
				_, err := db.RecordEffect(ctx, receipt.RecordEffect{Effect: receipt.Effect{Key: withReceipt("", fmt.Sprint("alone ", n)).Key()}})
				return err
			},
		},
		"an owner's id": {
			func(ctx context.Context, db store.Backend) error {
				_, err := db.CreateOwner(ctx, durable.CreateOwner{Owner: "held", Mode: durable.Snapshot})
				return err
			},
			func(ctx context.Context, db store.Backend, n int) error {
				_, err := db.CreateOwner(ctx, durable.CreateOwner{Owner: fmt.Sprint(n), Mode: durable.Snapshot})
				return err
			},
		},
		"definitions": {
			func(ctx context.Context, db store.Backend) error {
				_, err := db.RegisterEventTypes(ctx, types("held"))
				return err
			},
			func(ctx context.Context, db store.Backend, _ int) error {
				_, err := db.AppendEvents(ctx, event("free"))
				return err
			},
		},
	}
	for _, name := range []string{"postgres", "mongo"} {
		open := newOpener(t, name)
		db, other := backendOf(t, openStore(t, open, nil)), backendOf(t, openStore(t, open, nil))
		_, err := db.RegisterEventTypes(t.Context(), types("noted"))
		require.NoError(t, err)
		for what, c := range cases {
			t.Run(name+" "+what, func(t *testing.T) {
				require.NoError(t, c.neighbour(t.Context(), db, -1)) // from now on the store guesses
				held, release := make(chan struct{}), make(chan struct{})
				markHeld := sync.OnceFunc(func() { close(held) }) // the body runs again if the server ends a slow transaction
				var wg sync.WaitGroup
				wg.Go(func() {
					assert.NoError(t, store.Atomically(t.Context(), other, func(ctx context.Context, tx store.Backend) error {
						if err := c.held(ctx, tx); err != nil {
							return err
						}
						_, err := tx.ReadDefinitions(ctx, "shop") // it sends what was to be written
						markHeld()
						<-release
						return err
					}))
				})
				<-held
				wg.Go(func() { assert.NoError(t, c.held(t.Context(), db)) })
				var neighbours sync.WaitGroup
				for n := range 20 {
					neighbours.Go(func() { assert.NoError(t, c.neighbour(t.Context(), db, n)) })
				}
				neighbours.Wait() // the record is still held
				close(release)
				wg.Wait()
			})
		}
	}
}
