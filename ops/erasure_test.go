package ops_test

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/internal/testing/harness/storedsteps"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	person        = "customer-7"
	personalData  = "erase-me@example.com"
	strangersData = "keep-me@example.com"
)

var (
	quickSearch = ops.ErasureQuery{ID: person}
	fullScan    = ops.ErasureQuery{ID: person, Scan: true}
	byAnn       = ops.Decision{Operator: "ann", Reason: "request 17"}

	plainJob  = occurrence.Define[string]("plain", occurrence.JobOptions{})
	relayJob  = occurrence.Define[string]("relay", occurrence.JobOptions{}) // records a plain job
	givenUp   = occurrence.Define[string]("given-up", occurrence.JobOptions{})
	orderFlow = flow.Define[string, string]("order", flow.Options{Attempts: 1})
	itemFlow  = flow.Define[string, string]("item", flow.Options{Attempts: 1})
	doubtFlow = flow.Define[string, string]("doubt", flow.Options{Attempts: 1})
)

// A privacyDesk has a store, and a worker whose handlers copy their payloads to wherever they can.
type privacyDesk struct {
	*testing.T
	db     store.Backend
	engine engine.Store
	worker *occurrence.Worker
	undone int

	advance func(time.Duration)
}

func newPrivacyDesk(t *testing.T) *privacyDesk {
	database := countersigntest.Memory(t)
	db := database.Open()
	return (&privacyDesk{T: t, db: db, engine: db.Store, advance: database.Advance}).withWorker()
}

// withEachSearch runs a test with both searches.
func withEachSearch(t *testing.T, test func(d *privacyDesk, q ops.ErasureQuery)) {
	for _, q := range []ops.ErasureQuery{quickSearch, fullScan} {
		t.Run(fmt.Sprint("scan ", q.Scan), func(t *testing.T) { test(newPrivacyDesk(t), q) })
	}
}

func (d *privacyDesk) withWorker() *privacyDesk {
	d.worker = occurrence.NewWorker(d.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	echo := func(data string) func(context.Context, string) (string, error) {
		return func(context.Context, string) (string, error) { return data, nil }
	}
	plainJob.Handle(d.worker, func(context.Context, string, occurrence.Claimed) error { return nil })
	relayJob.Handle(d.worker, func(ctx context.Context, data string, job occurrence.Claimed) error {
		return d.handle(ctx, "of-job", job.ID, data, plainJob, nil)
	})
	givenUp.Handle(d.worker, func(ctx context.Context, data string, job occurrence.Claimed) error {
		stepErr := storedsteps.Write(ctx, d.db, job, jobstep.Result, "address", data)
		callErr := storedsteps.WriteCall(ctx, d.db, job, "charge", data)
		return occurrence.Never(errors.Join(stepErr, callErr, errors.New("no delivery to "+data)))
	})
	givenUp.OnGiveUp(d.worker, func(ctx context.Context, data string, _ occurrence.Claimed, _ occurrence.Occurrence) error {
		_, err := plainJob.Record(ctx, d.db, data, nil)
		return err
	})
	orderFlow.Handle(d.worker, func(f *flow.Run, data string) (string, error) {
		undo := flow.Undo(func(context.Context, string, string) error {
			d.undone++
			return nil
		}, nil)
		if _, err := flow.Call(f, "charge", echo(data), nil, undo); err != nil {
			return "", err
		}
		child, err := itemFlow.StartChild(f, "item", data)
		if err != nil {
			return "", err
		}
		return child.Wait(f, "items")
	})
	itemFlow.Handle(d.worker, func(f *flow.Run, data string) (string, error) {
		_, err := flow.Step(f, "notify", func(ctx context.Context, _ string) (string, error) {
			_, err := plainJob.Record(ctx, d.db, data, nil)
			return data, err
		})
		if err != nil {
			return "", err
		}
		return settled.Await(f, "settlement", 0)
	})
	doubtFlow.Handle(d.worker, func(f *flow.Run, _ string) (string, error) {
		return flow.Call(f, "charge", fails(errors.New("timeout")), nil)
	})
	return d
}

// handle answers a message, and records a job as its consequence.
func (d *privacyDesk) handle(ctx context.Context, handler, id, data string, job *occurrence.Job[string], o *occurrence.RecordOptions) error {
	ctx = countersign.WithCause(ctx, countersign.NewSubject(countersign.MessageSubject, handler, id))
	return store.Atomically(ctx, d.db, func(ctx context.Context, tx store.Backend) error {
		if _, err := job.Record(ctx, tx, data, o); err != nil {
			return err
		}
		return tx.(once.Tx).RecordAnswer(ctx, once.Record{Key: once.Key{Handler: handler, ID: id}, Answer: []byte(`"` + data + `"`)})
	})
}

func (d *privacyDesk) record(job *occurrence.Job[string], data string, o occurrence.RecordOptions) countersign.Subject {
	d.Helper()
	recorded, err := job.Record(d.Context(), d.db, data, &o)
	require.NoError(d, err)
	return countersign.NewSubject(countersign.JobSubject, recorded.ID)
}

func (d *privacyDesk) work() {
	d.Helper()
	_, err := d.worker.RunDue(d.Context())
	require.NoError(d, err)
}

func (d *privacyDesk) publish() {
	d.Helper()
	claims, err := d.db.ClaimEffects(d.Context(), relay.ClaimEffects{Relay: "r"})
	require.NoError(d, err)
	for _, claim := range claims {
		settle := relay.SettleEffects{Lease: claim.Lease}
		for _, p := range claim.Publications {
			settle.Results = append(settle.Results, relay.Result{EffectID: p.Effect.ID, Outcome: durable.Applied})
		}
		_, err := d.db.SettleEffects(d.Context(), settle)
		require.NoError(d, err)
	}
}

// plant stores data of an id in 18 records, most of which only a chain of causes leads to.
func (d *privacyDesk) plant(id, data string) {
	d.Helper()
	ctx := d.Context()
	require.NoError(d, d.handle(ctx, "place-order", id, data, relayJob, nil))
	d.record(givenUp, data, occurrence.RecordOptions{UniqueKey: id})
	_, err := orderFlow.Start(ctx, d.db, data, &occurrence.RecordOptions{OrderKey: id})
	require.NoError(d, err)
	d.work()
	for range 4 {
		d.record(plainJob, data, occurrence.RecordOptions{UniqueKey: id, Delay: time.Hour, Replace: true})
	}
	require.NoError(d, relay.Send(ctx, d.db, relay.Message{Kind: "mail", Key: id, Payload: []byte(data)}))
	d.publish()
	state := durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(data)})
	_, err = d.db.CommitOwner(ctx, durable.Commit{Owner: id, Create: true, Inbox: durable.Inbox{ID: "1"}, State: state})
	require.NoError(d, err)
	_, err = d.db.AdmitDelivery(ctx, ack.AdmitDelivery{Key: "strict:" + id, Delivery: "d", Malformed: data})
	require.NoError(d, err)
	schedule := occurrence.Schedule{ID: id, Trigger: "plain", Cron: "@yearly", Payload: []byte(`"` + data + `"`)}
	require.NoError(d, d.db.SetSchedule(ctx, occurrence.SetSchedule{Scope: countersign.DefaultScope(), Schedule: schedule}))
}

const plantedRecords = 18

var base64Run = regexp.MustCompile(`[A-Za-z0-9+/]{16,}=*`)

// countCopies also looks into base64, at any depth.
func countCopies(text, data string) int {
	n := strings.Count(text, data)
	for _, encoded := range base64Run.FindAllString(text, -1) {
		decoded, _ := base64.StdEncoding.DecodeString(encoded) // most runs are no base64
		n += countCopies(string(decoded), data)
	}
	return n
}

func (d *privacyDesk) copiesOf(data string) int {
	d.Helper()
	var export strings.Builder
	require.NoError(d, storeadmin.Export(d.Context(), d.engine, &export))
	return countCopies(export.String(), data)
}

func (d *privacyDesk) plan(q ops.ErasureQuery) ops.ErasurePlan {
	d.Helper()
	plan, err := ops.PlanErasure(d.Context(), d.db, q)
	require.NoError(d, err)
	return plan
}

func (d *privacyDesk) erase(plan ops.ErasurePlan) ops.ErasureOutcome {
	d.Helper()
	confirmed := byAnn
	confirmed.Seen = plan.Seen
	outcome, err := ops.EraseAll(d.Context(), d.db, confirmed, plan, nil)
	require.NoError(d, err)
	return outcome
}

func (d *privacyDesk) requireErased(q ops.ErasureQuery) {
	d.Helper()
	outcome := d.erase(d.plan(q))
	require.Empty(d, outcome.Remains.Records)
	require.True(d, outcome.IsComplete)
	require.Zero(d, d.copiesOf(personalData))
}

func subjectsOfErasure(records []ops.ErasureRecord) (all []countersign.Subject) {
	for _, r := range records {
		all = append(all, r.Subject)
	}
	return all
}

func TestOneErasureTakesAllOfAnIDAndNothingOfItsNeighbour(t *testing.T) {
	tier.Slow(t)
	withEachSearch(t, func(d *privacyDesk, q ops.ErasureQuery) {
		d.plant(person, personalData)
		d.plant(person+"0", strangersData)
		own, strangers := d.copiesOf(personalData), d.copiesOf(strangersData)
		plan := d.plan(q)
		require.Len(d, plan.Records, plantedRecords)
		assert.Empty(d, plan.Warnings)
		assert.Equal(d, own, d.copiesOf(personalData), "the plan changes nothing")

		outcome := d.erase(plan)
		assert.Equal(d, plantedRecords, outcome.Erased)
		assert.True(d, outcome.IsComplete, outcome.Remains.Records)
		assert.NotEmpty(d, outcome.Remains.Kept)
		d.work()
		assert.Zero(d, d.copiesOf(personalData))
		assert.Equal(d, strangers, d.copiesOf(strangersData))
		assert.Zero(d, d.undone)

		acts := countActs(d.T, d.db)
		again := d.erase(plan)
		assert.Zero(d, again.Erased)
		assert.True(d, again.IsComplete)
		assert.Equal(d, acts, countActs(d.T, d.db))
	})
}

func TestErasureFindsTheRestAfterEachInterruption(t *testing.T) {
	tier.Slow(t)
	withEachSearch(t, func(d *privacyDesk, q ops.ErasureQuery) {
		d.plant(person, personalData)
		for left := plantedRecords; left > 0; {
			plan := d.plan(q)
			require.Len(d, plan.Records, left)
			outcome, err := ops.EraseAll(d.Context(), d.db, byAnn, plan, func(int) bool { return false })
			require.NoError(d, err)
			require.Positive(d, outcome.Erased)
			left -= outcome.Erased
			require.Equal(d, left > 0, outcome.IsStopped)
			require.Equal(d, left == 0, outcome.IsComplete)
		}
		assert.Zero(d, d.copiesOf(personalData))
	})
}

func TestPlanSaysWhichWorkEnds(t *testing.T) {
	d := newPrivacyDesk(t)
	d.plant(person, personalData)
	var ending []string
	for _, r := range d.plan(quickSearch).Records {
		require.NotEmpty(t, r.Why)
		require.NotEmpty(t, r.Consequence)
		if r.EndsWork {
			ending = append(ending, r.Name+" "+r.State)
		}
		assert.Equal(t, r.Flow != "", strings.Contains(r.Consequence, "undoes nothing"), r.Title)
	}
	want := []string{itemFlow.Trigger() + " waiting", orderFlow.Trigger() + " waiting", "given-up quarantined", "plain waiting", "plain active", " open"}
	assert.ElementsMatch(t, want, ending)
}

func TestErasureTakesNoJobKindHandlerOrGateWithTheName(t *testing.T) {
	d := newPrivacyDesk(t)
	kind := occurrence.Define[string](person, occurrence.JobOptions{})
	require.NoError(t, d.handle(t.Context(), person, "1", strangersData, kind, nil))
	_, err := kind.Record(countersign.WithCause(t.Context(), "delivery/"+person+":1"), d.db, strangersData, nil)
	require.NoError(t, err)
	schedule := occurrence.Schedule{ID: person, Trigger: person, Cron: "@yearly"}
	require.NoError(t, d.db.SetSchedule(t.Context(), occurrence.SetSchedule{Scope: countersign.DefaultScope(), Schedule: schedule}))
	d.advance(366 * 24 * time.Hour)
	_, err = d.db.TickSchedules(t.Context(), countersign.DefaultScope())
	require.NoError(t, err)
	countersigntest.Jobs[any](t, d.db, person, 3)
	require.NoError(t, relay.Send(t.Context(), d.db, relay.Message{Kind: person, Key: "shop"}))
	for _, id := range []string{person, "outbox", "key", "schedule"} {
		assert.Empty(t, d.plan(ops.ErasureQuery{ID: id, Scan: true}).Records, id)
	}
}

func TestErasureLeavesOthersWithTheSameCause(t *testing.T) {
	withEachSearch(t, func(d *privacyDesk, q ops.ErasureQuery) {
		batch := countersign.WithCause(d.Context(), d.record(plainJob, strangersData, occurrence.RecordOptions{ID: "newsletter"}))
		own, err := plainJob.Record(batch, d.db, personalData, &occurrence.RecordOptions{ID: person})
		require.NoError(d, err)
		_, err = plainJob.Record(batch, d.db, strangersData, nil)
		require.NoError(d, err)
		require.NoError(d, d.handle(d.Context(), "refer-a-friend", person, strangersData, plainJob, &occurrence.RecordOptions{ID: "welcome-customer-70"}))

		plan := d.plan(q)
		assert.ElementsMatch(d, []countersign.Subject{countersign.Subject("job/" + own.ID), "message/refer-a-friend/" + person}, subjectsOfErasure(plan.Records))
		left := d.erase(plan).Remains.LeftAlone
		require.Len(d, left, 1)
		assert.Equal(d, "plain welcome-customer-70", left[0].Title)
		assert.Equal(d, 3, d.copiesOf(strangersData))
	})
}

func TestErasureDoesNotEndOrFollowAJobThatOthersShare(t *testing.T) {
	withEachSearch(t, func(d *privacyDesk, q ops.ErasureQuery) {
		digest := occurrence.Define[string]("digest", occurrence.JobOptions{})
		require.NoError(d, d.handle(d.Context(), "place-order", person, personalData, digest, &occurrence.RecordOptions{UniqueKey: "all"}))
		remains := d.erase(d.plan(q)).Remains.Records
		require.Len(d, remains, 1)
		assert.Contains(d, remains[0].Obstacle, "unique key")

		digest.Handle(d.worker, func(ctx context.Context, _ string, _ occurrence.Claimed) error {
			_, err := plainJob.Record(ctx, d.db, strangersData, nil)
			return err
		})
		d.work()
		assert.Len(d, d.plan(q).LeftAlone, 1)
		assert.False(d, d.erase(d.plan(q)).IsComplete, "nobody knows whose the job is that it has recorded")
		d.decideAll(ops.Keep, q, 1)
		d.requireErased(q)
		assert.Equal(d, 1, d.copiesOf(strangersData))
	})
}

func TestPendingOutboxMessageRemainsUntilItIsPublished(t *testing.T) {
	withEachSearch(t, func(d *privacyDesk, q ops.ErasureQuery) {
		require.NoError(d, relay.Send(d.Context(), d.db, relay.Message{Kind: "mail", Key: person, ID: "1", Payload: []byte(personalData)}))
		d.record(plainJob, personalData, occurrence.RecordOptions{ID: person})
		outcome := d.erase(d.plan(q))
		assert.Equal(d, 1, outcome.Erased)
		assert.False(d, outcome.IsComplete)
		require.Len(d, outcome.Remains.Records, 2, "the message and its key")
		assert.Contains(d, outcome.Remains.Records[0].Obstacle, "not published yet")
		d.publish()
		d.requireErased(q)
	})
}

func TestRunningJobRemainsWithTheOnlyWayToIt(t *testing.T) {
	withEachSearch(t, func(d *privacyDesk, q ops.ErasureQuery) {
		slow := occurrence.Define[string]("slow", occurrence.JobOptions{})
		first := occurrence.Define[string]("first", occurrence.JobOptions{})
		first.Handle(d.worker, func(ctx context.Context, data string, _ occurrence.Claimed) error {
			_, err := slow.Record(ctx, d.db, data, nil)
			return err
		})
		require.NoError(d, d.handle(d.Context(), "place-order", person, personalData, first, nil))
		d.work()
		scope := countersign.DefaultScope()
		_, err := d.db.ClaimOccurrences(d.Context(), occurrence.ClaimOccurrences{Scope: scope, Worker: "w", Triggers: []string{"slow"}})
		require.NoError(d, err)

		outcome := d.erase(d.plan(q))
		assert.Equal(d, 1, outcome.Erased, "the message is found without its answer")
		require.Len(d, outcome.Remains.Records, 2)
		running := outcome.Remains.Records[0]
		assert.Contains(d, running.Obstacle, "It is running")
		assert.Contains(d, running.Actions, ops.Cancel)
		assert.Contains(d, outcome.Remains.Records[1].Obstacle, string(running.Subject))

		_, err = ops.Do(d.Context(), d.db, ops.Decision{Action: ops.Cancel, Subject: running.Subject, Operator: "ann", Reason: "r"})
		require.NoError(d, err)
		assert.Contains(d, d.plan(q).Records[0].Obstacle, "may still run")
		d.advance(time.Hour)
		d.requireErased(q)
	})
}

func TestCallInDoubtKeepsItsFlowUntilItIsResolved(t *testing.T) {
	withEachSearch(t, func(d *privacyDesk, q ops.ErasureQuery) {
		_, err := doubtFlow.Start(d.Context(), d.db, personalData, &occurrence.RecordOptions{ID: person})
		require.NoError(d, err)
		d.work()
		outcome := d.erase(d.plan(q))
		assert.Zero(d, outcome.Erased)
		require.Len(d, outcome.Remains.Records, 2)
		call := outcome.Remains.Records[0]
		assert.Contains(d, call.Actions, ops.Found)
		_, err = ops.Do(d.Context(), d.db, ops.Decision{Action: ops.Absent, Subject: call.Subject, Seen: call.Seen, Operator: "ann", Reason: "r"})
		require.NoError(d, err)
		d.requireErased(q)
	})
}

func TestErasureTouchesOnlyWhatWasPreviewed(t *testing.T) {
	withEachSearch(t, func(d *privacyDesk, q ops.ErasureQuery) {
		d.record(relayJob, personalData, occurrence.RecordOptions{UniqueKey: person})
		stranger := d.record(plainJob, strangersData, occurrence.RecordOptions{})
		plan := d.plan(q)
		plan.Records = append(plan.Records, ops.ErasureRecord{Item: ops.Item{Subject: stranger}})
		d.work() // its answer and its next job appear

		outcome := d.erase(plan)
		assert.Zero(d, outcome.Erased)
		assert.False(d, outcome.IsComplete)
		assert.Len(d, outcome.Remains.Records, 3)
		assert.False(d, slices.ContainsFunc(outcome.Remains.Records, func(r ops.ErasureRecord) bool { return r.Obstacle == "" }))
		assert.NotEqual(d, plan.Seen, d.plan(q).Seen)
		d.requireErased(q)
		assert.Equal(d, 1, d.copiesOf(strangersData))
	})
}

func TestJobThatRunsDuringTheErasureRemains(t *testing.T) {
	d := newPrivacyDesk(t)
	d.record(plainJob, personalData, occurrence.RecordOptions{ID: person})
	d.work()
	d.record(relayJob, personalData, occurrence.RecordOptions{OrderKey: person})
	outcome, err := ops.EraseAll(t.Context(), d.db, byAnn, d.plan(fullScan), func(int) bool {
		d.work()
		return true
	})
	require.NoError(t, err)
	assert.Equal(t, 1, outcome.Erased)
	assert.Len(t, outcome.Remains.Records, 3)
	d.requireErased(fullScan)
}

func TestErasureWarnsOfTenantsAndCanTakeOne(t *testing.T) {
	withEachSearch(t, func(d *privacyDesk, q ops.ErasureQuery) {
		own := d.record(plainJob, personalData, occurrence.RecordOptions{ID: person, Scope: tenant(1)})
		require.NoError(d, d.handle(d.Context(), "h", person, strangersData, plainJob, &occurrence.RecordOptions{ID: person, Scope: tenant(2)}))
		assert.Equal(d, []string{"The records belong to 2 tenants, in which the id can mean different people."}, d.plan(q).Warnings)
		q.Tenant = tenant(1).Namespace
		plan := d.plan(q)
		assert.Equal(d, []countersign.Subject{own}, subjectsOfErasure(plan.Records))
		assert.Len(d, plan.LeftAlone, 2)
		d.requireErased(q)
		assert.Equal(d, 2, d.copiesOf(strangersData))
	})
}

func TestOnlyAScanTakesPartsOfNamesAndWarnsOfThem(t *testing.T) {
	d := newPrivacyDesk(t)
	whole := d.record(plainJob, personalData, occurrence.RecordOptions{ID: person})
	part := d.record(plainJob, personalData, occurrence.RecordOptions{ID: "welcome-" + person})
	quick := d.plan(quickSearch)
	assert.Equal(t, []countersign.Subject{whole}, subjectsOfErasure(quick.Records))
	assert.Contains(t, strings.Join(quick.Unknown, " "), "Without a scan")
	scanned := d.plan(fullScan)
	assert.ElementsMatch(t, []countersign.Subject{whole, part}, subjectsOfErasure(scanned.Records))
	assert.Equal(t, []string{"The id is only a part of 1 name, which can be somebody else's."}, scanned.Warnings)
	narrow := d.plan(ops.ErasureQuery{ID: person, Scan: true, WholeID: true})
	assert.Equal(t, []countersign.Subject{whole}, subjectsOfErasure(narrow.Records))
	assert.Equal(t, []countersign.Subject{part}, subjectsOfErasure(narrow.LeftAlone))
}

func TestScanTakesTheJobsOfACauseThatHasNoRecord(t *testing.T) {
	d := newPrivacyDesk(t)
	for _, cause := range []countersign.Subject{"message/h/" + person, "import of " + person, "effect/" + person + "/mail"} {
		_, err := plainJob.Record(countersign.WithCause(t.Context(), cause), d.db, personalData, nil)
		require.NoError(t, err)
	}
	d.requireErased(fullScan)
}

func TestIDWithMoreRecordsThanTheLimitIsRefused(t *testing.T) {
	d := newPrivacyDesk(t)
	for n := range 4 {
		d.record(plainJob, strangersData, occurrence.RecordOptions{ID: fmt.Sprint("customer-", n)})
	}
	plan := d.plan(ops.ErasureQuery{ID: "customer", Scan: true, Limit: 3})
	assert.True(t, plan.IsCut)
	assert.Len(t, plan.Records, 3)
	plan.IsCut = false
	_, err := ops.EraseAll(t.Context(), d.db, byAnn, plan, nil)
	require.ErrorAs(t, err, new(*countersign.LimitError))
	assert.Equal(t, 4, d.copiesOf(strangersData))
	assert.False(t, d.plan(ops.ErasureQuery{ID: "customer", Scan: true, Limit: 4}).IsCut)
}

func TestQuickSearchKeepsTheJobsThatItCouldNotFollow(t *testing.T) {
	d := newPrivacyDesk(t)
	for range 40 { // each takes 3 of the 100 searches
		d.record(relayJob, personalData, occurrence.RecordOptions{UniqueKey: person})
		d.work()
	}
	assert.False(t, d.erase(d.plan(quickSearch)).IsComplete)
	d.requireErased(quickSearch)
}

func TestErasureRefusesWrongInput(t *testing.T) {
	d := newPrivacyDesk(t)
	d.record(plainJob, personalData, occurrence.RecordOptions{ID: person})
	for _, q := range []ops.ErasureQuery{{}, {ID: person, Limit: -1}} {
		_, err := ops.PlanErasure(t.Context(), d.db, q)
		require.ErrorIs(t, err, countersign.ErrMalformed)
	}
	for _, wrong := range []ops.Decision{{Operator: "ann"}, {Reason: "r"}, {Operator: "ann", Reason: "r", DryRun: true}, {Operator: "ann", Reason: "r", Action: ops.Cancel}} {
		_, err := ops.EraseAll(t.Context(), d.db, wrong, d.plan(quickSearch), nil)
		require.ErrorIs(t, err, countersign.ErrMalformed, wrong)
	}
	assert.Equal(t, 1, d.copiesOf(personalData))
}

func TestErasureWorksBehindAWrapper(t *testing.T) {
	d := newPrivacyDesk(t)
	d.plant(person, personalData)
	d.db = store.Wrap(d.db)
	d.requireErased(fullScan)
}

func TestWhatAStoreCannotEraseRemainsWithItsError(t *testing.T) {
	d := newPrivacyDesk(t)
	d.record(plainJob, personalData, occurrence.RecordOptions{ID: person})
	d.db = adapter.Of(d.db)
	_, err := ops.PlanErasure(t.Context(), d.db, fullScan)
	require.ErrorIs(t, err, errors.ErrUnsupported)
	outcome := d.erase(d.plan(quickSearch))
	assert.False(t, outcome.IsComplete)
	require.Len(t, outcome.Remains.Records, 1)
	assert.Contains(t, outcome.Remains.Records[0].Error, "EraseOccurrence")
}
