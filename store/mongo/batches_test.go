package mongo_test

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strconv"
	"sync"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const series = 40

func TestCommandsOfManyRequestsInOneHandler(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	for name, tt := range map[string]struct {
		then followUp
		each int // commands for each request
	}{
		"jobs":               {then: typedJob},
		"jobs with ids":      {then: jobWithID, each: 1},
		"messages with keys": {then: sendWithKey},
	} {
		t.Run(name, func(t *testing.T) {
			var seen commands
			s := made(t, withoutNotices, seen.monitor)
			handle := func() {
				require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) (err error) {
					for range series {
						err = errors.Join(err, tt.then(ctx, tx, rand.Text()))
					}
					return err
				}))
			}
			for range warmUps {
				handle()
			}
			const overhead = 8
			assert.Less(t, len(seen.ofUsual(t, handle)), tt.each*series+overhead)
		})
	}
}

func TestSeriesOfJobsKnowsItsOwnIDs(t *testing.T) {
	t.Parallel()
	s := made(t, nil, nil)
	warmUp(t, s)
	before := len(waitingJobs(t, s))
	runs := 0
	require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) error {
		runs++
		for n := range series {
			job, err := shipping.Record(ctx, tx, 1, &occurrence.RecordOptions{ID: "series" + strconv.Itoa(n%(series/2))})
			require.NoError(t, err)
			assert.Equal(t, n >= series/2, job.AlreadyRecorded)
		}
		return nil
	}))
	assert.Equal(t, 1, runs)
	assert.Len(t, waitingJobs(t, s), before+series/2)
}

// A message with an ID is not batched. It must not overtake those that are, nor take them along if it is refused.
func TestBatchedMessagesKeepTheirOrder(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	s := made(t, nil, nil)
	require.NoError(t, relay.Send(t.Context(), s, relay.Message{Kind: "sold", Key: "other", ID: "taken"}))
	const handlers = 3
	var all sync.WaitGroup
	for range handlers {
		all.Go(func() {
			assert.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *mongo.Tx) error {
				for n := range series {
					m := relay.Message{Kind: strconv.Itoa(n), Key: "shop"}
					if n == series/4 {
						m.ID = rand.Text()
					}
					if n == series/2 {
						assert.Error(t, relay.Send(ctx, tx, relay.Message{Kind: "returned", Key: "other", ID: "taken"}))
					}
					if err := relay.Send(ctx, tx, m); err != nil {
						return err
					}
				}
				return nil
			}))
		})
	}
	all.Wait()
	stored, err := s.ListEffects(t.Context(), relay.ListEffects{Owner: relay.OwnerOfKey("shop"), Limit: 2 * handlers * series})
	require.NoError(t, err)
	require.Len(t, stored, handlers*series)
	slices.SortFunc(stored, func(a, b relay.EffectStatus) int { return cmp.Compare(a.Effect.AcceptedAt, b.Effect.AcceptedAt) })
	for n, m := range stored {
		assert.Equal(t, strconv.Itoa(n%series), m.Effect.Kind)
	}
}
