package ops_test

import (
	"context"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func (d *privacyDesk) do(action ops.Action, subject countersign.Subject) {
	d.Helper()
	_, err := ops.Do(d.Context(), d.db, ops.Decision{Action: action, Subject: subject, Operator: "ann", Reason: "r"})
	require.NoError(d, err)
}

func (d *privacyDesk) define(name string, handle func(ctx context.Context, data string) error) *occurrence.Job[string] {
	job := occurrence.Define[string](name, occurrence.JobOptions{})
	job.Handle(d.worker, func(ctx context.Context, data string, _ occurrence.Claimed) error { return handle(ctx, data) })
	return job
}

func (d *privacyDesk) park(id, reason string) {
	d.Helper()
	claims, err := d.db.ClaimEffects(d.Context(), relay.ClaimEffects{Relay: "r"})
	require.NoError(d, err)
	_, err = d.db.SettleEffects(d.Context(), relay.SettleEffects{Lease: claims[0].Lease, Failed: id, Error: reason, Park: true})
	require.NoError(d, err)
}

func TestErasureTakesTheLastErrorOfAMessageWithASharedKey(t *testing.T) {
	d := newPrivacyDesk(t)
	require.NoError(t, relay.Send(t.Context(), d.db, relay.Message{Kind: "mail", Key: "shop", ID: person}))
	d.park(person, "no mailbox "+personalData)
	d.do(ops.Skip, d.plan(fullScan).Records[0].Subject)
	d.requireErased(fullScan)
}

func TestErasureListsACausedJobThatIsNamedAfterSomebodyElse(t *testing.T) {
	for own, other := range map[string]string{"ann@example.com": "bonus-bob@example.org", "cus_NffrFeUfNV2Hib": "cus_QpL0xAbTz81Kmw"} {
		d := newPrivacyDesk(t)
		require.NoError(t, d.handle(t.Context(), "refer", own, strangersData, plainJob, &occurrence.RecordOptions{ID: other}))
		q := ops.ErasureQuery{ID: own, Scan: true}
		require.False(t, d.erase(d.plan(q)).IsComplete, own)
		d.decideAll(ops.Keep, q, 1)
		outcome := d.erase(d.plan(q))
		assert.True(t, outcome.IsComplete, own)
		require.Len(t, outcome.Remains.LeftAlone, 1, own)
		assert.Equal(t, "waiting", outcome.Remains.LeftAlone[0].State)
	}
}

func TestErasureFollowsACauseToAnOrderWhoseIDLooksLikeThePersons(t *testing.T) {
	for own, order := range map[string]string{"3f2a9c1e-7b4d-4e8a-9c21-5d6e7f8a9b0c": "a81bc81b-dead-4e5d-abff-90865d1e13b1", "4711": "4712"} {
		d := newPrivacyDesk(t)
		require.NoError(t, d.handle(t.Context(), "order", own, personalData, plainJob, &occurrence.RecordOptions{ID: order}))
		d.requireErased(ops.ErasureQuery{ID: own, Scan: true})
	}
}

func TestErasureWarnsBeforeItEndsAJobUnderAnotherID(t *testing.T) {
	d := newPrivacyDesk(t)
	require.NoError(t, d.handle(t.Context(), "welcome", "ann", personalData, plainJob, nil))
	q := ops.ErasureQuery{ID: "ann"}
	assert.Empty(t, d.plan(q).Warnings)
	require.NoError(t, d.handle(t.Context(), "refer", "ann", strangersData, plainJob, &occurrence.RecordOptions{ID: "bob"}))
	assert.Equal(t, []string{"The erasure ends 1 unfinished job under another id, which can be somebody else's."}, d.plan(q).Warnings)
}

func TestErasureOfAChildSparesItsBatchAndListsTheCopyOfItsResult(t *testing.T) {
	d := newPrivacyDesk(t)
	bill := flow.Define[string, string]("bill", flow.Options{})
	bill.Handle(d.worker, func(f *flow.Run, _ string) (string, error) { return personalData, flow.Sleep(f, "wait", time.Hour) })
	batch := flow.Define[string, string]("batch", flow.Options{})
	batch.Handle(d.worker, func(f *flow.Run, _ string) (string, error) {
		child, err := bill.StartChild(f, person, "")
		if err != nil {
			return "", err
		}
		_, err = child.Wait(f, "billed")
		return "", err
	})
	ref, err := batch.Start(t.Context(), d.db, "", nil)
	require.NoError(t, err)
	d.work()
	outcome := d.erase(d.plan(fullScan))
	assert.Zero(t, outcome.Erased)
	require.Len(t, outcome.Remains.Records, 1)
	assert.Contains(t, outcome.Remains.Records[0].Obstacle, "would be held")

	d.advance(2 * time.Hour)
	d.work()
	_, _, err = ref.Result(t.Context(), d.db)
	require.NoError(t, err)
	outcome = d.erase(d.plan(fullScan))
	assert.Equal(t, 1, outcome.Erased)
	require.Len(t, outcome.Remains.Records, 1)
	parent := outcome.Remains.Records[0]
	id := strings.TrimPrefix(string(parent.Subject), "job/")
	assert.Contains(t, parent.Obstacle, "erase the id "+id)
	d.requireErased(ops.ErasureQuery{ID: id, Scan: true})
	d.requireErased(fullScan)
}

func TestErasureTakesTheMessagesThatAJobHasSentUnderASharedKey(t *testing.T) {
	withEachSearch(t, func(d *privacyDesk, q ops.ErasureQuery) {
		ship := d.define("ship", func(ctx context.Context, data string) error {
			return relay.Send(ctx, d.db, relay.Message{Kind: "shipped", Key: "order-1", Payload: []byte(data)})
		})
		d.record(ship, strangersData, occurrence.RecordOptions{})
		require.NoError(d, d.handle(d.Context(), "checkout", person, personalData, ship, nil))
		d.work()
		strangers := d.copiesOf(strangersData)
		assert.False(d, d.erase(d.plan(q)).IsComplete, "the message is not published")
		d.publish()
		d.requireErased(q)
		assert.Equal(d, strangers, d.copiesOf(strangersData))
	})
}

func TestUnpublishedMessageWithoutAKeyRemains(t *testing.T) {
	d := newPrivacyDesk(t)
	d.record(d.define("welcome", func(ctx context.Context, data string) error {
		return relay.Send(ctx, d.db, relay.Message{Kind: "mail", ID: "1", Payload: []byte(data)})
	}), personalData, occurrence.RecordOptions{ID: person})
	d.work()
	require.Len(t, d.erase(d.plan(fullScan)).Remains.Records, 1, "pending")
	d.park("1", "too large")
	remains := d.erase(d.plan(fullScan)).Remains.Records
	require.Len(t, remains, 1, "parked")
	d.do(ops.Skip, remains[0].Subject)
	d.requireErased(fullScan)
}

func TestJobBehindAForeignUniqueKeyIsListed(t *testing.T) {
	withEachSearch(t, func(d *privacyDesk, q ops.ErasureQuery) {
		invoice := d.define("invoice", func(ctx context.Context, data string) error {
			_, err := relayJob.Record(ctx, d.db, data, nil)
			return err
		})
		require.NoError(d, d.handle(d.Context(), "checkout", person, personalData, invoice, &occurrence.RecordOptions{UniqueKey: "invoice-88"}))
		d.work()
		remains := d.erase(d.plan(q)).Remains
		require.Len(d, remains.Records, 1)
		assert.Contains(d, remains.Records[0].Obstacle, "until you have decided")
		listed := listedIn(remains)
		require.Len(d, listed, 2, "a job with its answer, and the job that it has recorded")
		require.ErrorContains(d, d.decide(ops.Erase, q, listed[1]), "only it leads there")
		d.decideAll(ops.Erase, q, 2)
		d.requireErased(q)
	})
}

func TestQuickErasureKeepsTheLinkToWhatOnlyAScanFinds(t *testing.T) {
	for _, q := range []ops.ErasureQuery{quickSearch, {ID: person, Bounded: true}} {
		d := newPrivacyDesk(t)
		cause := d.record(plainJob, personalData, occurrence.RecordOptions{UniqueKey: person})
		d.work()
		d.advance(time.Hour)
		_, err := plainJob.Record(countersign.WithCause(t.Context(), cause), d.db, personalData, nil)
		require.NoError(t, err)
		outcome := d.erase(d.plan(q))
		assert.Zero(t, outcome.Erased)
		require.NotEmpty(t, outcome.Remains.Records)
		assert.Contains(t, outcome.Remains.Records[0].Obstacle, "scan")
		d.requireErased(fullScan)
	}
}

func TestErasureRepairsOrRefusesAMistake(t *testing.T) {
	d := newPrivacyDesk(t)
	job := d.record(plainJob, personalData, occurrence.RecordOptions{ID: person})
	for _, q := range []ops.ErasureQuery{{ID: person, Tenant: "nobody"}, {ID: string(job)}, {ID: string(job[:20])}, {ID: " "}} {
		_, err := ops.PlanErasure(t.Context(), d.db, q)
		require.ErrorIs(t, err, countersign.ErrMalformed, q)
	}
	spaced := d.record(plainJob, strangersData, occurrence.RecordOptions{ID: person + " "})
	assert.Equal(t, []countersign.Subject{spaced}, subjectsOfErasure(d.plan(ops.ErasureQuery{ID: person + " "}).Records))
	pasted := ops.ErasureQuery{ID: " " + person + "\n", WholeID: true}
	assert.Len(t, d.plan(pasted).Warnings, 1)
	d.requireErased(pasted)
	assert.Equal(t, 1, d.copiesOf(strangersData))
}

func TestCallerOfARequestIsAWholeID(t *testing.T) {
	for _, id := range []string{person, `shop\ann`} {
		d := newPrivacyDesk(t)
		require.NoError(t, d.handle(t.Context(), "POST /orders", strconv.Quote(id)+" key-1", personalData, plainJob, nil))
		d.requireErased(ops.ErasureQuery{ID: id, Scan: true, WholeID: true})
	}
}
