package ops_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/rival"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func firstOf(t *testing.T, db store.Backend, kind string) ops.Item {
	t.Helper()
	return listAll(t, db, ops.Filter{Kind: kind})[0]
}

func annDoes(t *testing.T, db store.Backend, a ops.Action, i ops.Item) ops.Item {
	t.Helper()
	after, err := ops.Do(t.Context(), db, ops.Decision{Action: a, Subject: i.Subject, Seen: i.Seen, Operator: "ann", Reason: "repaired", Evidence: "ch_1"})
	require.NoError(t, err)
	return after
}

func whoWasFirst(t *testing.T, db store.Backend, a ops.Action, seen ops.Item, after time.Time) (said []string) {
	t.Helper()
	acts, err := rival.WhoWasFirst(t.Context(), db, a, []ops.Item{seen}, after)
	require.NoError(t, err)
	for _, act := range acts {
		said = append(said, act.Operator+" "+act.Action)
	}
	return said
}

func TestSecondOperatorLearnsWhoWasFirstAlsoAfterAWorkerHasGoneOn(t *testing.T) {
	for _, c := range []struct {
		kind          string
		first, second ops.Action
	}{
		{countersign.JobSubject, ops.Retry, ops.Cancel},
		{countersign.JobSubject, ops.Cancel, ops.Retry},
		{countersign.EffectSubject, ops.Retry, ops.Skip},
		{countersign.EffectSubject, ops.Skip, ops.Retry},
		{countersign.DeliverySubject, ops.Absent, ops.Found},
		{countersign.DeliverySubject, ops.Found, ops.GiveUp},
		{countersign.PartitionSubject, ops.Skip, ops.Retry},
		{countersign.TriggerSubject, ops.Pause, ops.Pause},
	} {
		shop := incident.New(t, "")
		seen := firstOf(t, shop.DB, c.kind)
		assert.Empty(t, whoWasFirst(t, shop.DB, c.second, seen, time.Time{}), c)
		annDoes(t, shop.DB, c.first, seen)
		shop.Advance(time.Minute)
		shop.Work(t)
		assert.Equal(t, []string{"ann " + string(c.first)}, whoWasFirst(t, shop.DB, c.second, seen, time.Time{}), c)
	}
}

func TestOldActIsNotBlamedForTheChangeOfAWorker(t *testing.T) {
	shop := incident.New(t, "")
	waiting := annDoes(t, shop.DB, ops.Retry, firstOf(t, shop.DB, countersign.JobSubject))
	looked := shop.Now()
	shop.Work(t)
	assert.Empty(t, whoWasFirst(t, shop.DB, ops.Cancel, waiting, time.Time{}))
	assert.Empty(t, whoWasFirst(t, shop.DB, ops.Cancel, waiting, looked))
	assert.Equal(t, []string{"ann retry"}, whoWasFirst(t, shop.DB, ops.Cancel, waiting, looked.Add(-time.Second)))
}

func TestRecordKnowsWhoWasFirstWhenTheLogHasMovedOn(t *testing.T) {
	shop := incident.New(t, "")
	seen := firstOf(t, shop.DB, countersign.JobSubject)
	annDoes(t, shop.DB, ops.Cancel, seen)
	at := shop.Now().UTC().Format(time.DateTime)
	shop.Advance(time.Second)
	for range 1_100 {
		require.NoError(t, shop.DB.RecordAct(t.Context(), audit.Act{Operator: "bob", Action: "look"}))
	}
	acts, err := rival.WhoWasFirst(t.Context(), shop.DB, ops.Retry, []ops.Item{seen}, time.Time{})
	require.NoError(t, err)
	require.Len(t, acts, 1)
	assert.Equal(t, "ann cancelled it at "+at+" UTC: repaired", acts[0].String())
}
