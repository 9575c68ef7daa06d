package projection_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func commit(t *testing.T, db durable.Store, owner string, position int, texts ...string) {
	t.Helper()
	c := durable.Commit{Owner: owner, Create: true, ExpectedPosition: uint64(position), Inbox: durable.Inbox{ID: fmt.Sprint(position)}}
	for _, text := range texts {
		p := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(text)}
		c.State.AppendEvents = append(c.State.AppendEvents, p)
		c.Latest = []durable.Latest{{Name: "last", Payload: p}}
	}
	_, err := db.CommitOwner(t.Context(), c)
	require.NoError(t, err)
}

// Each record counts once in the user's own rows, although the function fails at first.
func TestTxProjectionAppliesEachRecordOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		var lines []string
		var many []string
		for i := range 600 {
			many = append(many, fmt.Sprint(i))
		}
		commit(t, db, "a", 0, many...)
		commit(t, db, "a", 600, many...)
		commit(t, db, "b", 0, "x")
		failures := 2
		p := projection.NewTx(db, "lines", func(_ context.Context, _ *memory.Tx, owner string, records []durable.Record) error {
			if owner == "a" && failures > 0 {
				failures--
				return errors.New("not now")
			}
			for _, r := range records {
				lines = append(lines, fmt.Sprint(owner, r.Position))
			}
			return nil
		}, projection.Options{Concurrency: 1})
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- p.Run(ctx) }()
		for _, owner := range []string{"a", "b"} {
			head, err := db.LoadOwner(t.Context(), durable.LoadOwner{Owner: owner, Parts: &durable.Parts{}})
			require.NoError(t, err)
			require.NoError(t, projection.Wait(t.Context(), db, "lines", owner, head.Position))
		}
		stop()
		require.ErrorIs(t, <-done, context.Canceled)
		assert.Len(t, lines, 1201)
		assert.Equal(t, "b1", lines[0])
		assert.Equal(t, "a1200", lines[1200])
	})
}

// Only the newest value is published, if several were committed since the last time.
func TestLatestValuesReplaceOlderOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		var published []string
		latest := projection.NewLatest(db, "shop window", func(_ context.Context, v durable.LatestValue) error {
			published = append(published, string(v.Payload.Bytes))
			assert.Equal(t, durable.LatestStateOnly, v.Completeness())
			return nil
		}, projection.Options{})
		commit(t, db, "a", 0, "1")
		commit(t, db, "a", 1, "2")
		require.NoError(t, latest.CatchUp(t.Context()))
		require.NoError(t, latest.CatchUp(t.Context()))
		commit(t, db, "a", 2, "3")
		require.NoError(t, latest.CatchUp(t.Context()))
		assert.Equal(t, []string{"2", "3"}, published)
	})
}

// An owner whose records can't be applied holds up no others. Operators find it as a partition.
func TestProjectionSetsABadOwnerAside(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commit(t, db, "bad", 0, "cups: 1", "cups: 2") // creates the same entity twice
		commit(t, db, "good", 0, "cups: 1")
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- projection.New(db, "stock", stock, projection.Options{}).Run(ctx) }()
		require.NoError(t, projection.Wait(t.Context(), db, "stock", "good", 1))
		time.Sleep(time.Second)
		aside, err := db.ReadPartitions(t.Context(), eventlog.ReadPartitions{Key: projection.Key("stock")})
		require.NoError(t, err)
		require.Len(t, aside, 1)
		assert.Equal(t, "bad", aside[0].Source)
		assert.Contains(t, aside[0].LastError, "position 2")
		stop()
		require.Error(t, <-done)
	})
}

// An owner without a history has nothing to apply. Its checkpoint follows anyway, so that nobody waits for it.
func TestCheckpointFollowsAnOwnerWithASnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		_, err := db.CommitOwner(t.Context(), durable.Commit{Owner: "a", Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Replace(durable.Payload{SchemaVersion: 1, CodecVersion: 1})})
		require.NoError(t, err)
		require.NoError(t, projection.New(db, "stock", stock, projection.Options{}).CatchUp(t.Context()))
		lines := projection.NewTx(db, "lines", func(context.Context, *memory.Tx, string, []durable.Record) error { return errors.New("no record") }, projection.Options{})
		require.NoError(t, lines.CatchUp(t.Context()))
		for _, name := range []string{"stock", "lines"} {
			c, err := projection.Read(t.Context(), db, name, "a")
			require.NoError(t, err)
			assert.EqualValues(t, 1, c.Through, name)
		}
	})
}

// A projection that has given up an owner still learns that it was erased.
func TestErasedOwnerThatWasSetAside(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		test := countersigntest.Memory(t)
		db := test.Open()
		written := 0
		lines := projection.NewTx(db, "lines", func(_ context.Context, _ *memory.Tx, _ string, records []durable.Record) error {
			if written = len(records); written > 1 {
				return errors.New("ann@example.org is in two records")
			}
			return nil
		}, projection.Options{})
		partition := func() []eventlog.Partition {
			aside, err := db.ReadPartitions(t.Context(), eventlog.ReadPartitions{Key: projection.Key("lines")})
			require.NoError(t, err)
			return aside
		}
		commit(t, db, "a", 0, "ann", "anna")
		for len(partition()) == 0 || !partition()[0].Quarantined {
			require.NoError(t, lines.CatchUp(t.Context()))
			test.Advance(time.Hour)
		}
		_, err := db.EraseOwner(t.Context(), durable.EndOwner{Owner: "a", Operator: "eve", Reason: "she asked for it"})
		require.NoError(t, err)
		assert.Empty(t, partition()[0].LastError)
		require.NoError(t, lines.CatchUp(t.Context()))
		assert.Zero(t, written)
		assert.Empty(t, partition())
	})
}

// A projection forgets an owner that was erased, and is told so once.
func TestErasedOwnerIsForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		rows := map[string]int{}
		own := projection.NewTx(db, "own rows", func(_ context.Context, _ *memory.Tx, owner string, records []durable.Record) error {
			if len(records) == 0 {
				rows["erased "+owner]++
				delete(rows, owner)
				return nil
			}
			rows[owner] += len(records)
			return nil
		}, projection.Options{Concurrency: 1})
		names := projection.New(db, "names", func(_ string, r durable.Record) (*proof.Fact, error) {
			return &proof.Fact{Type: proof.Create, EntityID: fmt.Sprint(r.Position), Value: string(r.Payload.Bytes)}, nil
		}, projection.Options{})
		commit(t, db, "a", 0, "ann", "anna")
		commit(t, db, "b", 0, "bob")
		catchUp := func() {
			require.NoError(t, own.CatchUp(t.Context()))
			require.NoError(t, names.CatchUp(t.Context()))
		}
		catchUp()
		assert.Equal(t, map[string]int{"a": 2, "b": 1}, rows)
		_, err := db.EraseOwner(t.Context(), durable.EndOwner{Owner: "a", Operator: "eve", Reason: "she asked for it"})
		require.NoError(t, err)
		catchUp()
		catchUp()
		assert.Equal(t, map[string]int{"b": 1, "erased a": 1}, rows)
		for owner, entries := range map[string]int{"a": 0, "b": 1} {
			c, err := projection.Read(t.Context(), db, "names", owner)
			require.NoError(t, err)
			assert.Len(t, c.Entries, entries, owner)
			require.NoError(t, projection.Wait(t.Context(), db, "names", owner, 1))
		}
		for r, err := range projection.ReconcileAll(t.Context(), db, "names", func(string, durable.Record) (*proof.Fact, error) { return nil, nil }) {
			require.NoError(t, err)
			assert.Equal(t, "b", r.Owner)
		}
	})
}

func TestReplayOfAProjectionIsRefused(t *testing.T) {
	db := memory.New()
	commit(t, db, "a", 0, "x")
	apply := func(context.Context, *memory.Tx, string, []durable.Record) error { return nil }
	require.NoError(t, projection.NewTx(db, "lines", apply, silently).CatchUp(t.Context()))
	for _, owner := range []string{"", "a"} {
		replay := eventlog.ReplayObserver{Key: projection.Key("lines"), Source: owner}
		_, err := db.ReplayObserver(t.Context(), replay)
		assert.ErrorIs(t, err, countersign.ErrMalformed)
		assert.ErrorContains(t, db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error {
			_, err := tx.ReplayObserver(ctx, replay)
			return err
		}), "under a new name")
	}
}
