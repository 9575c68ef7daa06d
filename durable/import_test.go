package durable_test

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func streamOf(length int) []int {
	stream := make([]int, length)
	for i := range stream {
		stream[i] = i + 1
	}
	return stream
}

func requireHistory[E any](t *testing.T, host *durable.Host[[]E, E, E], want []E) {
	t.Helper()
	history, _, err := host.State(t.Context(), "o")
	require.NoError(t, err)
	require.Equal(t, want, history)
}

// salted returns a codec that never gives the same bytes twice, like one that encrypts.
func salted(inner durable.Codec) durable.Codec {
	return durable.Codec{
		Version: inner.Version,
		Encode: func(v any) ([]byte, error) {
			data, err := inner.Encode(v)
			return append([]byte(rand.Text()[:16]), data...), err
		},
		Decode: func(data []byte, into any) error { return inner.Decode(data[16:], into) },
	}
}

func TestImportComparesDecodedEvents(t *testing.T) {
	type event struct {
		At    time.Time
		Items []string
		Extra map[string]any
	}
	at := time.Unix(1e9, 0).UTC()
	host := durable.NewHost(memory.New(), recorder[event](salted(jsonCodec(1))), nil)
	stream := []event{{At: at, Extra: map[string]any{"n": 1.0}}}
	require.NoError(t, host.Import(t.Context(), "o", stream))
	require.NoError(t, host.Import(t.Context(), "o", []event{{at.In(time.FixedZone("", 3600)), []string{}, map[string]any{"n": 1}}}))
	for _, other := range []event{
		{at.Add(1), nil, stream[0].Extra}, {at, []string{""}, stream[0].Extra}, {at, nil, nil},
		{at, nil, map[string]any{"n": 2}}, {at, nil, map[string]any{"n": "1"}}, {at, nil, map[string]any{"n": 1, "m": nil}},
	} {
		assert.Equal(t, &durable.ImportConflictError{Owner: "o", Position: 1}, host.Import(t.Context(), "o", []event{other, {}}))
	}
	requireHistory(t, host, stream)
}

func TestImportComparesWithUpcastEvents(t *testing.T) {
	db := memory.New()
	require.NoError(t, durable.NewHost(db, recorder[string](), nil).Import(t.Context(), "o", []string{"A"}))
	next := recorder[tags]()
	next.Version = 2
	stream := []tags{{"A"}, {"b"}}
	mustBe[*durable.UnsupportedVersionError](t, durable.NewHost(db, next, nil).Import(t.Context(), "o", stream), countersign.ErrRefused)
	next.Upcast = durable.Upcast[tags]{1: durable.From(func(old string) tags { return tags{old} })}
	host := durable.NewHost(db, next, nil)
	require.NoError(t, host.Import(t.Context(), "o", stream))
	requireHistory(t, host, stream)
}

func TestImportResumesAfterACrashAndPruning(t *testing.T) {
	const month = 30 * 24 * time.Hour
	test := countersigntest.Memory(t)
	db := test.Open()
	tapped := &tap{Store: db}
	tapped.onCommit = func(ctx context.Context, c durable.Commit) (durable.Committed, error) {
		if tapped.commits.Load() == 2 {
			return durable.Committed{}, store.ErrClosed
		}
		return db.CommitOwner(ctx, c)
	}
	host := durable.NewHost(tapped, recorder[int](), nil)
	stream := streamOf(2500)
	require.ErrorIs(t, host.Import(t.Context(), "o", stream), store.ErrClosed)
	requireHistory(t, host, stream[:1000])

	test.Advance(2 * month)
	pruned, err := retention.PruneAll(t.Context(), db, retention.Policy{Inbox: month}, nil)
	require.NoError(t, err)
	assert.Zero(t, pruned.Inbox)
	require.NoError(t, host.Import(t.Context(), "o", stream))
	requireHistory(t, host, stream)
	assert.NoError(t, tell(t, host, "without a time", 1))
}

func TestImportContinuesAnOwnerThatDemandsTimes(t *testing.T) {
	const month = 30 * 24 * time.Hour
	test := countersigntest.Memory(t)
	db := test.Open()
	host := durable.NewHost(db, recorder[int](), creating)
	stream := streamOf(3)
	_, err := host.Handle(t.Context(), durable.Grant{Owner: "o"}, durable.Inbox{ID: "1", PublishedNow: true}, stream[0])
	require.NoError(t, err)
	test.Advance(2 * month)
	pruned, err := retention.PruneAll(t.Context(), db, retention.Policy{Inbox: month}, nil)
	require.NoError(t, err)
	require.Equal(t, 1, pruned.Inbox)

	require.NoError(t, host.Import(t.Context(), "o", stream))
	requireHistory(t, host, stream)
}

func TestImportSurvivesLostAnswers(t *testing.T) {
	db := memory.New()
	host := durable.NewHost(&tap{Store: db, onCommit: func(ctx context.Context, c durable.Commit) (durable.Committed, error) {
		res, err := db.CommitOwner(ctx, c)
		if err == nil && !res.Duplicate {
			return durable.Committed{}, &durable.UnknownOutcomeError{Op: durable.OpCommit}
		}
		return res, err
	}}, recorder[int](), &durable.HostOptions{Attempts: 1})
	require.NoError(t, host.Import(t.Context(), "o", streamOf(3001)))
	requireHistory(t, host, streamOf(3001))
}

// The wrapper gives all commits one inbox id, so the store writes only the first.
func TestImportDoesNotCountADuplicateAsWritten(t *testing.T) {
	db := memory.New()
	host := durable.NewHost(&tap{Store: db, onCommit: func(ctx context.Context, c durable.Commit) (durable.Committed, error) {
		c.Inbox.ID = "request-1"
		return db.CommitOwner(ctx, c)
	}}, recorder[int](), nil)
	err := host.Import(t.Context(), "o", streamOf(durable.MaxCommitItems+1))
	mustBe[*durable.PositionConflictError](t, err, countersign.ErrConflict)
	requireHistory(t, host, streamOf(durable.MaxCommitItems))
}

func TestImportMeetsARival(t *testing.T) {
	for _, c := range []struct {
		rival, want []int
		wantErr     error
	}{
		{streamOf(2), streamOf(3), nil},
		{streamOf(4), streamOf(4), nil},
		{[]int{1, 7, 3}, []int{1, 7, 3}, &durable.ImportConflictError{Owner: "o", Position: 2}},
	} {
		db := memory.New()
		rival := durable.NewHost(db, recorder[int](), nil)
		tapped := beforeFirstCommit(db, func() { require.NoError(t, rival.Import(t.Context(), "o", c.rival)) })
		assert.Equal(t, c.wantErr, durable.NewHost(tapped, recorder[int](), nil).Import(t.Context(), "o", streamOf(3)))
		requireHistory(t, rival, c.want)
	}
}

func TestImportKeepsTheLimitOfBytes(t *testing.T) {
	raw := durable.Codec{
		Version: 1,
		Encode:  func(v any) ([]byte, error) { return []byte(*v.(*string)), nil },
		Decode: func(data []byte, into any) error {
			*into.(*string) = string(data)
			return nil
		},
	}
	host := durable.NewHost(memory.New(), recorder[string](raw), nil)
	stream := slices.Repeat([]string{strings.Repeat("a", durable.MaxPayloadBytes)}, 3)
	mustBe[*countersign.LimitError](t, host.Import(t.Context(), "o", []string{"first", stream[0] + "a"}), countersign.ErrRefused)
	require.NoError(t, host.Import(t.Context(), "o", stream))
	requireHistory(t, host, stream)
}

func TestImportOfBadInputWritesNothing(t *testing.T) {
	tapped := &tap{Store: memory.New()}
	host := durable.NewHost(tapped, invoiceMachine, nil)
	good := slices.Repeat([]Event{Paid{1}}, 1200)
	for _, bad := range []Event{nil, &Paid{1}, json.RawMessage("{}")} {
		err := host.Import(t.Context(), "invoice-1", append(slices.Clone(good), bad))
		assert.Equal(t, "event 1200", mustBe[*countersign.MalformedError](t, err, countersign.ErrMalformed).Field)
	}
	assert.ErrorIs(t, host.Import(t.Context(), "order-1", good), countersign.ErrMalformed)
	assert.NoError(t, host.Import(t.Context(), "invoice-1", nil))
	snapshots := invoiceMachine
	snapshots.Mode = durable.Snapshot
	mustBe[*durable.StateModeMismatchError](t, durable.NewHost(tapped, snapshots, nil).Import(t.Context(), "invoice-1", good[:1]), countersign.ErrRefused)
	assert.Zero(t, tapped.commits.Load())
}
