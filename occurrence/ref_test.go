package occurrence_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var reminder = occurrence.Define[int]("reminder", occurrence.JobOptions{})

func recordReminder(t *testing.T, db occurrence.Recorder, payload int, o occurrence.RecordOptions) occurrence.Recorded {
	t.Helper()
	recorded, err := reminder.Record(t.Context(), db, payload, &o)
	require.NoError(t, err)
	return recorded
}

func readReminder(t *testing.T, db occurrence.Queue, id string) occurrence.Status[int] {
	t.Helper()
	job, err := reminder.Ref(id).Read(t.Context(), db)
	require.NoError(t, err)
	return job
}

func TestRefKeepsTenantsApart(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	tenant := countersign.Namespace{EventStore: "shop", Name: "eu"}.Scope()
	recordReminder(t, db, 1, occurrence.RecordOptions{ID: "a"})
	recordReminder(t, db, 2, occurrence.RecordOptions{ID: "a", Scope: tenant})
	ref := reminder.Ref("a").In(tenant)
	require.NoError(t, ref.Cancel(t.Context(), db, ""))
	job, err := ref.Read(t.Context(), db)
	require.NoError(t, err)
	assert.Equal(t, occurrence.Cancelled, job.State)
	assert.Equal(t, 2, job.Payload)
	job, err = ref.In(countersign.Scope{}).Read(t.Context(), db)
	require.NoError(t, err)
	assert.Equal(t, occurrence.Waiting, job.State)
	assert.Equal(t, ref.ID(), job.IdempotencyID)
}

func TestRefCancelsARunningJobAndNoCompletedOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newBubbleStore(t)
		recordReminder(t, db, 0, occurrence.RecordOptions{ID: "done"})
		recordReminder(t, db, 1, occurrence.RecordOptions{ID: "running"})
		causes := make(chan error, 1)
		w := newQuietWorker(db, countersign.Scope{})
		reminder.Handle(w, func(ctx context.Context, hangs int, _ occurrence.Claimed) error {
			if hangs == 1 {
				<-ctx.Done()
				causes <- context.Cause(ctx)
			}
			return nil
		})
		runInBubble(t, w)
		time.Sleep(time.Second)
		assert.ErrorAs(t, reminder.Ref("done").Cancel(t.Context(), db, ""), new(*occurrence.FinishedError))
		assert.Equal(t, occurrence.InProgress, readReminder(t, db, "running").State)
		require.NoError(t, reminder.Ref("running").Cancel(t.Context(), db, ""))
		assert.ErrorAs(t, <-causes, new(*occurrence.LeaseLostError))
		synctest.Wait()
		assert.Equal(t, occurrence.Cancelled, readReminder(t, db, "running").State)
	})
}

func TestRefCancelsAfterALostReply(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	recordReminder(t, db, 1, occurrence.RecordOptions{ID: "a"})
	test.FailCommits(countersigntest.LostReply)
	require.NoError(t, reminder.Ref("a").Cancel(t.Context(), db, ""))
	assert.Equal(t, occurrence.Cancelled, readReminder(t, db, "a").State)
}

func TestRefOfDebouncedJobs(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	recordReminder(t, db, 1, occurrence.RecordOptions{ID: "replaced", UniqueKey: "k"})
	last := recordReminder(t, db, 2, occurrence.RecordOptions{ID: "last", UniqueKey: "k", Replace: true})
	recordReminder(t, db, 3, occurrence.RecordOptions{ID: "duplicate", UniqueKey: "k"})

	assert.Contains(t, readReminder(t, db, "replaced").CancelledBy.Reason, last.ID)
	require.NoError(t, reminder.Ref("replaced").Cancel(t.Context(), db, ""))
	assert.Equal(t, occurrence.Waiting, readReminder(t, db, "last").State)
	_, err := reminder.Ref("duplicate").Read(t.Context(), db)
	assert.ErrorAs(t, err, new(*occurrence.UnknownOccurrenceError))
	assert.ErrorContains(t, err, `job "reminder" with id "duplicate"`)

	require.NoError(t, reminder.Ref("last").Cancel(t.Context(), db, ""))
	assert.False(t, recordReminder(t, db, 4, occurrence.RecordOptions{UniqueKey: "k"}).AlreadyRecorded, "the key is free")
}

func TestErasureLeavesNothingOfACancellationsReason(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	recorded := recordReminder(t, db, 1, occurrence.RecordOptions{ID: "a"})
	require.NoError(t, reminder.Ref("a").Cancel(t.Context(), db, "Ann has moved"))
	log, err := db.ListActs(t.Context(), audit.ListActs{})
	require.NoError(t, err)
	assert.Empty(t, log.Acts)

	_, err = db.EraseOccurrence(t.Context(), occurrence.EraseOccurrence{ID: recorded.ID, Operator: "bob"})
	require.NoError(t, err)
	job := readReminder(t, db, "a")
	assert.Equal(t, occurrence.Cancelled, job.State)
	assert.False(t, job.HasPayload)
	assert.Empty(t, job.CancelledBy.Reason)
}

func TestRefReadsTheStateOfAPayloadThatDoesNotFit(t *testing.T) {
	type before struct{ Name string }
	type after struct{ Title string }
	db := countersigntest.Memory(t).Open()
	_, err := occurrence.Define[before]("reminder", occurrence.JobOptions{}).Record(t.Context(), db, before{"x"}, &occurrence.RecordOptions{ID: "a"})
	require.NoError(t, err)

	job, err := reminder.Ref("a").Read(t.Context(), db)
	assert.ErrorIs(t, err, countersign.ErrMalformed)
	assert.Equal(t, occurrence.Waiting, job.State)
	assert.False(t, job.HasPayload)
	for _, isStrict := range []bool{false, true} {
		renamed, err := occurrence.Define[after]("reminder", occurrence.JobOptions{StrictPayload: isStrict}).Ref("a").Read(t.Context(), db)
		assert.Equal(t, isStrict, err != nil)
		assert.Equal(t, !isStrict, renamed.HasPayload)
	}
}

type cancelCounter struct {
	store.Backend
	count int
}

func (c *cancelCounter) CancelOccurrence(ctx context.Context, req occurrence.CancelOccurrence) (occurrence.Settled, error) {
	c.count++
	return c.Backend.CancelOccurrence(ctx, req)
}

func TestRefGoesThroughWrappersAndNeverPastThem(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	recordReminder(t, db, 1, occurrence.RecordOptions{ID: "a"})
	narrow := struct{ occurrence.Queue }{db}
	assert.ErrorContains(t, reminder.Ref("a").Cancel(t.Context(), narrow, ""), "embed store.Wrapper")
	assert.Equal(t, occurrence.Waiting, readReminder(t, narrow, "a").State)

	counter := &cancelCounter{Backend: db}
	require.NoError(t, reminder.Ref("a").Cancel(t.Context(), counter, ""))
	assert.Equal(t, 1, counter.count)
	assert.Equal(t, occurrence.Cancelled, readReminder(t, counter, "a").State)
}

func TestMalformedRefIsRefused(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	wholeStore := countersign.Scope{EventStore: "shop"}
	for _, ref := range []occurrence.Ref[int]{{}, reminder.Ref(""), reminder.Ref("\x00"), reminder.Ref("a").In(wholeStore)} {
		_, err := ref.Read(t.Context(), db)
		assert.ErrorIs(t, err, countersign.ErrMalformed)
		assert.ErrorIs(t, ref.Cancel(t.Context(), db, ""), countersign.ErrMalformed)
	}
	assert.ErrorIs(t, reminder.Ref("a").Cancel(t.Context(), nil, ""), countersign.ErrMalformed)
}

func TestRefTakesTheIDThatRecordReturns(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	export := occurrence.Define[int]("export", occurrence.JobOptions{})
	first, err := export.Record(ctx, db, 1, nil)
	require.NoError(t, err)
	for name, stranger := range map[string]occurrence.Ref[int]{
		"another kind":  occurrence.Define[int]("other", occurrence.JobOptions{}).Ref(first.ID),
		"another queue": export.Ref(first.ID).In(countersign.Application("other")),
	} {
		var unknown *occurrence.UnknownOccurrenceError
		_, err := stranger.Read(ctx, db)
		require.ErrorAs(t, err, &unknown, name)
		require.ErrorAs(t, stranger.Cancel(ctx, db, ""), &unknown, name)
	}
	cancelAndExpect := func(id string, payload int) {
		t.Helper()
		for _, want := range []occurrence.State{occurrence.Waiting, occurrence.Cancelled} {
			status, err := export.Ref(id).Read(ctx, db)
			require.NoError(t, err)
			require.Equal(t, []any{payload, want}, []any{status.Payload, status.State})
			require.NoError(t, export.Ref(id).Cancel(ctx, db, ""))
		}
	}
	cancelAndExpect(first.ID, 1)
	_, err = export.Record(ctx, db, 2, &occurrence.RecordOptions{ID: first.ID})
	require.NoError(t, err)
	cancelAndExpect(first.ID, 2) // a job's own id wins
}

func TestUntilEndedKeepsTheKeyUntilACancellation(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	keyed := occurrence.RecordOptions{UniqueKey: "key", UntilEnded: true}
	job := occurrence.Define[int]("upload", occurrence.JobOptions{})
	for _, o := range []occurrence.RecordOptions{{UntilEnded: true}, {UniqueKey: "key", UntilEnded: true, Replace: true}} {
		_, err := job.Record(ctx, db, 0, &o)
		require.ErrorIs(t, err, countersign.ErrMalformed)
	}
	_, err := job.Record(ctx, db, 0, &keyed)
	require.NoError(t, err)
	_, err = db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Worker: "w"})
	require.NoError(t, err)
	duplicate, err := job.Record(ctx, db, 0, &keyed)
	require.NoError(t, err)
	require.True(t, duplicate.AlreadyRecorded)
	require.NoError(t, job.Ref(duplicate.ID).Cancel(ctx, db, ""))
	next, err := job.Record(ctx, db, 0, &keyed)
	require.NoError(t, err)
	require.False(t, next.AlreadyRecorded)
}
