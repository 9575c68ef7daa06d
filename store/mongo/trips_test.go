package mongo_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
)

var shipping = occurrence.Define[int]("ship", occurrence.JobOptions{})

// A followUp is what a handler does after its own write.
type followUp func(ctx context.Context, tx *mongo.Tx, id string) error

func typedJob(ctx context.Context, tx *mongo.Tx, _ string) error {
	return errorOf(shipping.Record(ctx, tx, 1, nil))
}

func jobWithID(ctx context.Context, tx *mongo.Tx, id string) error {
	return errorOf(shipping.Record(ctx, tx, 1, &occurrence.RecordOptions{ID: id}))
}

func sendWithKey(ctx context.Context, tx *mongo.Tx, id string) error {
	return relay.Send(ctx, tx, relay.Message{Kind: "sold", Key: id})
}

// warmUps is the number of messages after which a store has cached all that their jobs need.
const warmUps = 3

// bench/README.md lists these numbers.
func TestRoundTripsOfAMessage(t *testing.T) {
	t.Parallel()
	const lock, own, rest, commit = "bulkWrite", "insert", "bulkWrite", "commitTransaction"
	for name, tt := range map[string]struct {
		then        followUp
		isDuplicate bool
		isPruned    bool
		want        []string
	}{
		"typed job":               {then: typedJob, want: []string{lock, own, rest, commit}},
		"typed job after pruning": {then: typedJob, isPruned: true, want: []string{lock, "find", own, rest, commit}},
		"duplicate":               {then: typedJob, isDuplicate: true, want: []string{lock, "find", commit}},
		"two typed jobs": {
			then: func(ctx context.Context, tx *mongo.Tx, id string) error {
				require.NoError(t, typedJob(ctx, tx, id))
				return typedJob(ctx, tx, id)
			},
			want: []string{lock, own, rest, commit},
		},
		"typed job with an id": {then: jobWithID, want: []string{lock, own, "bulkWrite", rest, commit}},
		"tx.Record": {
			then: func(ctx context.Context, tx *mongo.Tx, id string) error { return tx.Record(ctx, "ship", id, nil) },
			want: []string{lock, own, "find", rest, commit},
		},
		"relay.Send without a key": {
			then: func(ctx context.Context, tx *mongo.Tx, _ string) error {
				return relay.Send(ctx, tx, relay.Message{Kind: "sold"})
			},
			want: []string{lock, own, rest, commit},
		},
		"relay.Send with a new key": {then: sendWithKey, want: []string{lock, own, "find", rest, commit}},
		"relay.Send with a known key": {
			then: func(ctx context.Context, tx *mongo.Tx, _ string) error {
				return relay.Send(ctx, tx, relay.Message{Kind: "sold", Key: "shop"})
			},
			want: []string{lock, own, "find", "bulkWrite", rest, commit},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var seen commands
			s := made(t, withoutNotices, seen.monitor)
			orders := ownCollection(t, s.Database())
			if tt.isPruned {
				mark := bson.M{"_id": "answers\x00sell\x00\x00", "published_at": int64(1)}
				require.NoError(t, errorOf(s.Database().Collection(mongo.DefaultPrefix+"rows").InsertOne(t.Context(), mark)))
			}
			messages := 0
			handle := func() {
				if !tt.isDuplicate {
					messages++
				}
				message := once.Message{Handler: "sell", ID: strconv.Itoa(messages), PublishedAt: time.Unix(1, 0)}
				_, err := once.Do(t.Context(), s, message, func(ctx context.Context, tx *mongo.Tx) (int, error) {
					if _, err := orders.InsertOne(ctx, bson.M{"_id": message.ID}); err != nil {
						return 0, err
					}
					return 0, tt.then(ctx, tx, message.ID)
				})
				require.NoError(t, err)
			}
			for range warmUps {
				handle()
			}
			assert.Equal(t, tt.want, seen.ofUsual(t, handle))
		})
	}
}

// bench/README.md lists these numbers.
func TestRoundTripsOfAnOwner(t *testing.T) {
	t.Parallel()
	var seen commands
	host := durable.NewHost(made(t, withoutNotices, seen.monitor, "a"), durable.Machine[int, int, int]{
		Version: 1,
		Apply:   func(sum, n int) int { return sum + n },
		Decide:  func(_, n int) (durable.Decision[int], error) { return durable.Decision[int]{Events: []int{n}}, nil },
	}, nil)
	sent := 0
	command := func() {
		sent++
		require.NoError(t, errorOf(host.Handle(t.Context(), durable.Grant{Owner: "a"}, durable.Inbox{ID: strconv.Itoa(sent)}, 1)))
	}
	for range warmUps {
		command()
	}
	assert.Equal(t, []string{"aggregate", "bulkWrite", "commitTransaction"}, seen.ofUsual(t, command))
	assert.Equal(t, []string{"aggregate"}, seen.ofUsual(t, func() {
		sum, _, err := host.State(t.Context(), "a")
		require.NoError(t, err)
		assert.Equal(t, sent, sum)
	}))
}
