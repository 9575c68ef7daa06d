package durable_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var creating = &durable.HostOptions{Create: true}

// tell gives a command to the owner "o", as the message with an id.
func tell[S, C, E any](t *testing.T, host *durable.Host[S, C, E], id string, command C) error {
	t.Helper()
	_, err := host.Handle(t.Context(), durable.Grant{Owner: "o"}, durable.Inbox{ID: id}, command)
	return err
}

// appendOnes gives the owner "o" more events of a tally.
func appendOnes(t *testing.T, db durable.Store, after uint64, n int) {
	t.Helper()
	events := make([]durable.Payload, n)
	for i := range events {
		events[i] = number(1)
	}
	_, err := db.CommitOwner(t.Context(), durable.Commit{Owner: "o", Create: true, ExpectedPosition: after, Inbox: durable.Inbox{ID: fmt.Sprint("import-", after)}, State: durable.Append(events...)})
	require.NoError(t, err)
}

func eraseOwner(t *testing.T, db *memory.Store) {
	t.Helper()
	_, err := db.EraseOwner(t.Context(), durable.EndOwner{Owner: "o", Operator: "ann"})
	require.NoError(t, err)
}

func TestStateBelongsToItsCaller(t *testing.T) {
	for _, mode := range []durable.Mode{durable.EventHistory, durable.Snapshot} {
		host := durable.NewHost(memory.New(), new(tally).machine(mode), creating)
		require.NoError(t, tell(t, host, "1", 2))
		require.NoError(t, tell(t, host, "2", 3))
		for range 2 {
			sum, position, err := host.State(t.Context(), "o")
			require.NoError(t, err)
			assert.Equal(t, 5, *sum, mode)
			assert.EqualValues(t, 2, position)
			*sum = 1_000
		}
		assert.ErrorIs(t, tell(t, host, "3", -6), errNegative)
	}
}

func TestStateStartsAtACheckpointAndSavesNone(t *testing.T) {
	db := memory.New()
	appendOnes(t, db, 0, 1_000)
	var counts tally
	host := durable.NewHost(db, counts.machine(durable.EventHistory), &durable.HostOptions{Checkpoints: &durable.CheckpointOptions{}})
	sum, _, err := host.State(t.Context(), "o")
	require.NoError(t, err)
	assert.Equal(t, 1_000, *sum)
	saved, err := db.ReadStateCheckpoint(t.Context(), "o")
	require.NoError(t, err)
	assert.Zero(t, saved.Position)

	require.NoError(t, tell(t, host, "1", 1))
	counts.applies.Store(0)
	sum, _, err = host.State(t.Context(), "o")
	require.NoError(t, err)
	assert.Equal(t, 1_001, *sum)
	assert.EqualValues(t, 101, counts.applies.Load(), "the sample, and the event after the checkpoint")
}

func TestReadsRefuseWhatTheyCannotShow(t *testing.T) {
	ctx := t.Context()
	db := memory.New()
	host := durable.NewHost(db, new(tally).machine(durable.EventHistory), creating)
	assertUnknown := func() {
		t.Helper()
		sum, _, err := host.State(ctx, "o")
		mustBe[*durable.UnknownOwnerError](t, err, countersign.ErrRefused)
		assert.Nil(t, sum)
		_, err = readHistory(ctx, db, 0)
		mustBe[*durable.UnknownOwnerError](t, err, countersign.ErrRefused)
	}
	assertUnknown()

	appendOnes(t, db, 0, 1)
	_, _, err := durable.NewHost(db, new(tally).machine(durable.Snapshot), nil).State(ctx, "o")
	mustBe[*durable.StateModeMismatchError](t, err, countersign.ErrRefused)
	_, _, err = durable.NewHost(db, orderMachine, nil).State(ctx, "o")
	mustBe[*countersign.MalformedError](t, err, countersign.ErrMalformed)

	eraseOwner(t, db)
	assertUnknown()

	snapshots := memory.New()
	require.NoError(t, tell(t, durable.NewHost(snapshots, new(tally).machine(durable.Snapshot), creating), "1", 1))
	_, err = readHistory(ctx, snapshots, 0)
	mustBe[*durable.StateModeMismatchError](t, err, countersign.ErrRefused)
}

func readHistory(ctx context.Context, db durable.Store, after uint64) (positions []uint64, err error) {
	for r, err := range durable.History(ctx, db, "o", after) {
		if err != nil {
			return positions, err
		}
		positions = append(positions, r.Position)
	}
	return positions, nil
}

func TestHistoryEndsWhereTheOwnerWas(t *testing.T) {
	db := memory.New()
	appendOnes(t, db, 0, 700)
	all := durable.History(t.Context(), db, "o", 0)
	for _, want := range []uint64{700, 701} { // each loop begins anew
		var last uint64
		for r, err := range all {
			require.NoError(t, err)
			require.Equal(t, last+1, r.Position)
			last = r.Position
			if last == 1 {
				appendOnes(t, db, want, 1)
			}
		}
		assert.Equal(t, want, last)
	}
	for after, want := range map[uint64][]uint64{700: {701, 702}, 702: nil, 900: nil} {
		positions, err := readHistory(t.Context(), db, after)
		require.NoError(t, err)
		assert.Equal(t, want, positions)
	}
	for range all {
		break // the iterator must not go on
	}
}

func TestErasureBetweenTwoPagesIsNoDamageAndNoShortHistory(t *testing.T) {
	for name, read := range map[string]func(durable.Store) error{
		"State": func(db durable.Store) error {
			_, _, err := durable.NewHost(db, new(tally).machine(durable.EventHistory), nil).State(t.Context(), "o")
			return err
		},
		"History": func(db durable.Store) error {
			_, err := readHistory(t.Context(), db, 0)
			return err
		},
	} {
		db := memory.New()
		appendOnes(t, db, 0, 700)
		err := read(&tap{Store: db, onLoad: func(img durable.Image, err error) (durable.Image, error) {
			eraseOwner(t, db)
			return img, err
		}})
		assert.ErrorAs(t, err, new(*durable.UnknownOwnerError), name)
	}
}
