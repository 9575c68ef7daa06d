package cost_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A countedDelivery is a source with one message. It counts the round trips from its delivery to its acknowledgment.
type countedDelivery struct {
	ack.Delivery // a healthy message needs no other method
	message      ack.Message
	counter      *tripCounter

	isReceived        bool
	atReceive, atDone int64
}

func (*countedDelivery) Confirms() bool         { return false }
func (d *countedDelivery) Message() ack.Message { return d.message }

func (d *countedDelivery) Receive(context.Context) (ack.Delivery, error) {
	if d.isReceived {
		return nil, countersign.ErrClosed
	}
	d.isReceived = true
	d.atReceive = d.counter.trips.Load()
	return d, nil
}

func (d *countedDelivery) Ack(context.Context) (bool, error) {
	d.atDone = d.counter.trips.Load()
	return false, nil
}

// A source with the option Key has its messages looked up under two keys, in one read.
func TestFormerKeyCostsNoRoundTrip(t *testing.T) {
	onBothServers(t, func(t *testing.T, newDeployment func(*testing.T) deployment) {
		db := newDeployment(t).Open()
		runGate := func(s ack.Source, effect ack.EffectShape, handler ack.Handler) error {
			gate, err := ack.NewGate(db.Database, ack.Contract{
				Version: 1, OperationScope: "sales", RequiredEffect: "one sale", EvidenceSource: "the test", Effect: effect,
				Reviewer: "nobody", Retry: ack.RetryPolicy{AttemptLimit: 1}, Retention: ack.Retention{Redelivery: time.Hour},
			}, ack.Options{})
			require.NoError(t, err)
			return gate.Run(t.Context(), s, handler)
		}
		var handledAs string
		sell := func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
			handledAs = a.Key
			return ack.Evidence{ID: "sale"}, nil
		}
		sellInTx := ack.Atomic(db.Database, func(ctx context.Context, _ store.Tx, a *ack.Attempt) (ack.Evidence, error) {
			return sell(ctx, a)
		})
		for name, consume := range map[string]func(ack.Source) error{
			"once": func(s ack.Source) error {
				return ack.Once(t.Context(), s, db.Database, "sales", func(_ context.Context, _ store.Tx, m ack.Message) (int, error) {
					handledAs = m.Key
					return 0, nil
				}, ack.Options{})
			},
			"external": func(s ack.Source) error { return runGate(s, ack.ExternalWithoutLookup, sell) },
			"atomic":   func(s ack.Source) error { return runGate(s, ack.LocalAtomic, sellInTx) },
		} {
			deliver := func(id string, hasOwnKey bool) (trips int) {
				m := ack.Message{ID: id, Key: id, Kind: "sold", ReceiveCount: 1, KeyIsCustom: hasOwnKey}
				if hasOwnKey {
					m.Key = "own/" + id
				}
				d := &countedDelivery{message: m, counter: db.tripCounter}
				require.ErrorIs(t, consume(d), countersign.ErrClosed)
				require.Positive(t, d.atDone, "it was not acknowledged")
				return int(d.atDone - d.atReceive)
			}
			sent := 0
			tripsOf := func(hasOwnKey bool) int {
				return fewestTrips(12, 0, func() int {
					sent++
					return deliver(name+strconv.Itoa(sent), hasOwnKey)
				})
			}
			assert.Equal(t, tripsOf(false), tripsOf(true), name)

			deliver(name, false)
			deliver(name, true)
			if name != "atomic" { // whose function can run again without a commit
				assert.Equal(t, name, handledAs)
			}
			again, err := db.GetEvidence(t.Context(), "sales:own/"+name)
			require.NoError(t, err)
			assert.Empty(t, again.Key, name)
		}
	})
}
