package differential

import (
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	smallSteps    = engine.Options{MaxDeletes: 8}
	eraseCustomer = durable.EndOwner{Owner: "customer", Operator: "ann"}
	ownerTables   = []string{"history", "inbox", "outbox", "timers"}
	tenantTables  = []string{"sequences", "events", "effect_receipts", "observers"}
)

// customerCommit returns the customer's nth commit, with a timer.
func customerCommit(n, events int) durable.Commit {
	c := durable.Commit{Owner: "customer", Create: true, ExpectedPosition: uint64(n * events), Inbox: durable.Inbox{ID: fmt.Sprint(n)}}
	c.Effects = []durable.Intent{{ID: fmt.Sprint(n), Payload: payloadOf("private"), NotBefore: time.Now().Add(24 * time.Hour)}}
	for range events {
		c.State.AppendEvents = append(c.State.AppendEvents, payloadOf("private"))
	}
	return c
}

func tenantAppend(n, events int) receipt.AppendWithReceipt {
	return receipt.AppendWithReceipt{AppendEvents: notes("", events), Occurrence: fmt.Sprint(n), Effect: "e"}
}

func recordTenantJob(ctx context.Context, db occurrence.Queue, n int) (occurrence.Recorded, error) {
	return occurrence.NewClient(db, tenant.Scope()).Record(ctx, occurrence.Record{Trigger: "mail", IdempotencyID: fmt.Sprint(n), Payload: []byte("1")})
}

func fillTenant(t *testing.T, db engine.Store, appends, events int) {
	registerNote(t, db)
	require.NoError(t, occurrence.Configure(t.Context(), db, occurrence.ConfigureTrigger{Trigger: "mail", LiveLeases: 1}))
	for n := range appends {
		require.NoError(t, errorOf(db.AppendWithReceipt(t.Context(), tenantAppend(n, events))))
		require.NoError(t, errorOf(recordTenantJob(t.Context(), db, n)))
	}
	require.NoError(t, errorOf(db.ClaimObserver(t.Context(), eventlog.ClaimObserver{Key: eventlog.ObserverKey{Sequence: eventlog.Log(tenant), Name: "o"}, Holder: "h"})))
}

func assertErased(t *testing.T, db engine.Store, tables ...string) {
	t.Helper()
	assert.Empty(t, brokenRules(t, db))
	export := exportOf(t, db)
	for _, table := range tables {
		assert.NotContains(t, export, `"table":"`+table+`"`)
	}
}

// finishByRetention calls check before each step that the erasure still needs.
func finishByRetention(t *testing.T, db engine.Store, check func()) {
	requireUnusable(t, storeadmin.Export(t.Context(), db, io.Discard))
	assert.Equal(t, []string{"erasure_unfinished"}, brokenRules(t, db))
	status, err := ops.Status(t.Context(), db)
	require.NoError(t, err)
	require.NotEmpty(t, status)
	assert.Equal(t, "erasure", status[len(status)-1].Kind)
	for range 100 {
		left, err := db.ListErasures(t.Context())
		require.NoError(t, err)
		if len(left) == 0 {
			return
		}
		check()
		require.NoError(t, errorOf(db.Prune(t.Context(), retention.Policy{})))
	}
	t.Fatal("the erasure does not end")
}

func interruptErasure(t *testing.T, db storetest.Backend) engine.Store {
	s := anotherProcess(db, smallSteps)
	for n := range 10 {
		require.NoError(t, errorOf(s.CommitOwner(t.Context(), customerCommit(n, 2))))
	}
	require.ErrorIs(t, errorOf(crashingProcess(db, 2, smallSteps).EraseOwner(t.Context(), eraseCustomer)), countersign.ErrUnknownOutcome)
	return s
}

func interruptDrop(t *testing.T, db storetest.Backend) engine.Store {
	s := anotherProcess(db, smallSteps)
	fillTenant(t, s, 10, 2)
	require.ErrorIs(t, errorOf(crashingProcess(db, 1, smallSteps).DropNamespace(t.Context(), tenant)), countersign.ErrUnknownOutcome)
	return s
}

func TestInterruptedErasureShowsNothingOfTheOwner(t *testing.T) {
	t.Parallel()
	onEachDatabase(t, func(t *testing.T, db storetest.Backend) {
		s := interruptErasure(t, db)
		finishByRetention(t, s, func() {
			img, err := durable.Recover(t.Context(), s, "customer")
			require.NoError(t, err)
			assert.True(t, img.Erased)
			assert.Zero(t, len(img.History)+len(img.Inbox)+len(img.Outbox)+len(img.Pending))
			effects, err := s.ListEffects(t.Context(), relay.ListEffects{Owner: "customer"})
			require.NoError(t, err)
			assert.Empty(t, effects)
			require.ErrorAs(t, errorOf(s.CommitOwner(t.Context(), customerCommit(9, 2))), new(*durable.ClosedError))
		})
		assertErased(t, s, ownerTables...)
	})
}

// A page also ends at a number of bytes, so a short page need not be the last one.
func TestErasureInStepsGoesOnAfterAPageOfLargeRows(t *testing.T) {
	t.Parallel()
	s := anotherProcess(openEmpty(t, "memory"), engine.Options{MaxDeletes: 32})
	for n := range 40 {
		c := customerCommit(n, 1)
		if n < 4 {
			c.State.AppendEvents[0] = payloadOf(strings.Repeat("x", eventlog.MaxPageBytes/3))
		}
		require.NoError(t, errorOf(s.CommitOwner(t.Context(), c)))
	}
	require.NoError(t, errorOf(s.EraseOwner(t.Context(), eraseCustomer)))
	assertErased(t, s, ownerTables...)
}

func TestInterruptedDropShowsNothingOfTheNamespace(t *testing.T) {
	t.Parallel()
	onEachDatabase(t, func(t *testing.T, db storetest.Backend) {
		ctx := t.Context()
		s := interruptDrop(t, db)
		job, err := recordTenantJob(ctx, s, 9)
		require.NoError(t, err)
		assert.False(t, job.AlreadyRecorded)
		last := tenantAppend(9, 2)
		finishByRetention(t, s, func() {
			events, err := readErased(ctx, s)
			require.NoError(t, err)
			assert.Empty(t, events)
			require.ErrorIs(t, errorOf(s.AppendWithReceipt(ctx, last)), countersign.ErrRetryable)
			require.ErrorIs(t, errorOf(s.RecordEffect(ctx, receipt.RecordEffect{Effect: receipt.Effect{Key: last.Key()}})), countersign.ErrRetryable)
			require.ErrorIs(t, errorOf(s.ReadReceipt(ctx, last.Key())), countersign.ErrRetryable)
		})
		assertErased(t, s, tenantTables...)
		jobs, err := s.ListOccurrences(ctx, occurrence.ListOccurrences{Scope: tenant.Scope()})
		require.NoError(t, err)
		assert.Len(t, jobs.Occurrences, 1, "the job from after the drop stays")
		require.NoError(t, errorOf(s.AppendWithReceipt(ctx, last)))
	})
}

func TestRepeatedCallFinishesAnErasure(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		s := interruptErasure(t, db)
		time.Sleep(48 * time.Hour)
		claimed, err := s.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
		require.NoError(t, err)
		assert.Empty(t, claimed, "the timers that are still stored were discarded")
		require.NoError(t, errorOf(s.EraseOwner(t.Context(), eraseCustomer)))
		assertErased(t, s, ownerTables...)
		require.NoError(t, errorOf(interruptDrop(t, db).DropNamespace(t.Context(), tenant)))
		assertErased(t, s, tenantTables...)
	})
}

func TestDropOfMoreSequencesThanOneStepTakes(t *testing.T) {
	t.Parallel()
	s := anotherProcess(memory.New(), smallSteps)
	fillTenant(t, s, 1, 1)
	for n := 1; n < 30; n++ {
		req := tenantAppend(n, 1)
		req.Sequence.Name = fmt.Sprint(n)
		require.NoError(t, errorOf(s.AppendWithReceipt(t.Context(), req)))
	}
	dropped, err := s.DropNamespace(t.Context(), tenant)
	require.NoError(t, err)
	assert.Equal(t, eventlog.Dropped{Sequences: 30, Events: 30, Receipts: 30, Observers: 1, Occurrences: 1}, dropped)
	assertErased(t, s, tenantTables...)
}

func TestErasureLeavesNothingThatWaitsForATimer(t *testing.T) {
	t.Parallel()
	db := openEmpty(t, "memory")
	s := engineOf(db)
	for n := range 2 {
		require.NoError(t, errorOf(s.CommitOwner(t.Context(), customerCommit(n, 1))))
	}
	require.NoError(t, errorOf(s.AdmitDelivery(t.Context(), ack.AdmitDelivery{
		Key: "orders:1", Delivery: "d", ReceiveCount: 1, Fingerprints: []ack.Fingerprint{ack.FingerprintOf(1, "order")}, Owner: "consumer",
		Terms: ack.Terms{Version: 1, Effect: ack.LocalWithOutbox, Lease: time.Minute},
		Steps: []ack.Step{{Event: ack.Intent, Value: ack.EffectID("customer", "0")}},
	})))
	require.NoError(t, errorOf(s.EraseOwner(t.Context(), eraseCustomer)))
	record, err := s.GetEvidence(t.Context(), "orders:1")
	require.NoError(t, err)
	assert.Equal(t, durable.Rejected, record.HandoffOutcome)
	assertErased(t, s, ownerTables...)
}

type tomorrow struct{}

func (tomorrow) Now() time.Time { return time.Now().Add(24 * time.Hour) }

// A transaction that is open during the whole drop adds a job to the dropped queue.
func TestLateJobOfADroppedQueueIsDeleted(t *testing.T) {
	t.Parallel()
	open := newOpener(t, "mongo")
	db, err := open(t.Context(), storetest.OpenOptions{})
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	s := anotherProcess(db, smallSteps)
	fillTenant(t, s, 3, 3)
	require.NoError(t, db.(store.Transactor).Atomically(t.Context(), func(ctx context.Context, tx store.Backend) error {
		require.NoError(t, errorOf(recordTenantJob(ctx, tx, 100)))
		return errorOf(s.DropNamespace(t.Context(), tenant))
	}))
	later, err := open(t.Context(), storetest.OpenOptions{Clock: tomorrow{}})
	require.NoError(t, err)
	defer func() { require.NoError(t, later.Close()) }()
	require.NoError(t, errorOf(retention.PruneAll(t.Context(), engineOf(later), retention.Policy{}, nil)))
	assertErased(t, s, "occurrences", "occurrence_ids")
}

func TestMongoErasesManyRecords(t *testing.T) {
	t.Parallel()
	const batch = 750
	batches := 3
	uri := serverenv.Mongo.Address(t)
	if tier.IsThorough() {
		batches = 40 // each step must fit the server's limit for a transaction
	} else {
		uri = mongoForLongTransactions(t)
	}
	db := openStore(t, mongoHarness(uri).New(t), nil).(*mongo.Store)
	fillTenant(t, db.Store, batches, batch)
	for n := range batches {
		require.NoError(t, errorOf(db.CommitOwner(t.Context(), customerCommit(n, batch))))
	}
	for _, dryRun := range []bool{true, false} {
		require.NoError(t, errorOf(ops.Do(t.Context(), db, ops.Decision{Action: ops.Erase, Subject: "owner/customer", Operator: "ann", Reason: "asked", DryRun: dryRun})))
	}
	dropped, err := db.DropNamespace(t.Context(), tenant)
	require.NoError(t, err)
	assert.EqualValues(t, batches*batch, dropped.Events)
	assertErased(t, db.Store, ownerTables...)
	assertErased(t, db.Store, tenantTables...)
	queues, err := db.ListQueues(t.Context())
	require.NoError(t, err)
	assert.NotContains(t, queues, tenant.Scope(), "only a drop in steps deletes the queue's row")
}
