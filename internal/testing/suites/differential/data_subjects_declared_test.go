package differential

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These tests share a store, so each has its own people and ids.
func TestOwnersAndSchedulesAreErasedAsTheProgramDeclares(t *testing.T) {
	onMemory(t,
		ownerGoesWithItsLastGuest, ownerGoesLast, ownerKeepsToItsPreview, ownersGoWithTheirFirstTenant, importDeclaresItsOwner,
		sharedRecordsAreOnlyListed, declaredScheduleGoesWithItsTicks, namedScheduleIsWaitedFor, uniqueKeyNamesItsSubject,
		idErasureKeepsToWhatLayUnderAnOwner, idErasureNoticesAKeyThatIsUsedAgain, labelsFollowExportAndRetention)
}

// A stayEvent is both the command and the event of a stay.
type stayEvent struct {
	Guest  string
	Effect string    // the id of one
	At     time.Time // of that effect
}

type stayMachine = durable.Machine[int, stayEvent, stayEvent]

var (
	byOfficer  = ops.Decision{Operator: "ann", Reason: "asked"}
	guestsMail = occurrence.Define[string]("guests-mail", occurrence.JobOptions{})
)

func sharedStays() stayMachine {
	return stayMachine{
		Version: 1,
		Apply:   func(n int, _ stayEvent) int { return n + 1 },
		Decide: func(_ int, e stayEvent) (durable.Decision[stayEvent], error) {
			d := durable.Decision[stayEvent]{Events: []stayEvent{e}}
			if e.Effect != "" {
				d.Effects = []durable.EffectRequest{{ID: e.Effect, Kind: "stay", Payload: e.Effect, NotBefore: e.At}}
			}
			return d, nil
		},
	}
}

func guestsStays() stayMachine {
	m := sharedStays()
	m.DataSubject = func(_ string, e stayEvent) string { return e.Guest }
	return m
}

var farFuture = time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC)

func (s *jobStore) of(subject string) context.Context {
	return countersign.WithDataSubject(s.Context(), subject)
}

func (s *jobStore) tell(ctx context.Context, m stayMachine, owner string, e stayEvent) {
	s.Helper()
	host := durable.NewHost(s.db, m, &durable.HostOptions{Create: true})
	_, err := host.Handle(ctx, durable.Grant{Owner: owner}, durable.Inbox{ID: fmt.Sprint(e), PublishedNow: true}, e)
	require.NoError(s, err)
}

func (s *jobStore) eraseSubject(d ops.Decision, subject string) ops.DataSubjectErasure {
	s.Helper()
	outcome, err := ops.EraseDataSubject(s.Context(), s.db, d, subject, nil)
	require.NoError(s, err)
	return outcome
}

// confirmSubject erases with the token of a preview.
func (s *jobStore) confirmSubject(subject string) ops.DataSubjectErasure {
	s.Helper()
	d := byOfficer
	d.Seen = s.eraseSubject(ops.Decision{DryRun: true}, subject).Seen
	return s.eraseSubject(d, subject)
}

func (s *jobStore) isErased(owner string) bool {
	s.Helper()
	closing, err := s.db.ReadClosing(s.Context(), owner)
	require.NoError(s, err)
	return closing.ErasedBy != ""
}

// publishAll publishes the due outbox messages.
func (s *jobStore) publishAll(publish relay.PublisherFunc) {
	s.Helper()
	if publish == nil {
		publish = func(context.Context, relay.Publication) error { return nil }
	}
	require.NoError(s, app.New(s.db, app.Options{Keep: app.Forever, Publisher: publish}).RunDue(s.Context()))
}

// tick lets an hour pass, and enqueues the due ticks without running them.
func (s *jobStore) tick() {
	s.Helper()
	s.advance(time.Hour)
	_, err := s.db.TickSchedules(s.Context(), countersign.DefaultScope())
	require.NoError(s, err)
}

func (s *jobStore) schedule(ctx context.Context, payload string, o occurrence.ScheduleOptions) {
	s.Helper()
	require.NoError(s, guestsMail.Schedule(ctx, s.db, "@hourly", payload, &o))
}

func (s *jobStore) unschedule(id string) {
	s.Helper()
	require.NoError(s, guestsMail.Unschedule(s.Context(), s.db, &occurrence.ScheduleOptions{ID: id}))
}

// deliverMails runs the due jobs, and returns their payloads.
func (s *jobStore) deliverMails() (sent []string) {
	s.Helper()
	s.worker = occurrence.NewWorker(s.db, countersign.DefaultScope(), occurrence.WorkerOptions{Concurrency: 1, Logger: slog.New(slog.DiscardHandler)})
	guestsMail.Handle(s.worker, func(_ context.Context, payload string, _ occurrence.Claimed) error {
		sent = append(sent, payload)
		return nil
	})
	s.work()
	return sent
}

// lastNames returns the last name in the subject of each record.
func lastNames(records []ops.ErasureRecord) (all []string) {
	for _, r := range records {
		_, names, _ := r.Subject.Parse()
		all = append(all, names[len(names)-1])
	}
	return all
}

func ownerGoesWithItsLastGuest(s *jobStore) {
	s.tell(s.of("clerk"), guestsStays(), "stay-1", stayEvent{})
	assert.Equal(s, []string{"stay-1"}, lastNames(s.eraseSubject(byOfficer, "clerk").LeftAlone), "it is nobody's yet")
	s.tell(s.of("clerk"), guestsStays(), "stay-1", stayEvent{Guest: "abe"})
	s.tell(s.of("clerk"), guestsStays(), "stay-1", stayEvent{Guest: "ada"})
	s.tell(s.of("clerk"), guestsStays(), "stay-1", stayEvent{Effect: "reminder", At: farFuture})
	s.tell(s.Context(), guestsStays(), "stay-1", stayEvent{Effect: "webhook"})
	for _, other := range []string{"clerk", "abe"} {
		outcome := s.eraseSubject(byOfficer, other)
		assert.True(s, outcome.IsComplete)
		assert.Empty(s, outcome.LeftAlone)
	}

	waiting := s.eraseSubject(byOfficer, "ada")
	assert.ElementsMatch(s, []string{"stay-1", "webhook"}, lastNames(waiting.Remains), "the timer does not block")
	require.False(s, s.isErased("stay-1"))
	s.publishAll(func(ctx context.Context, _ relay.Publication) error {
		_, err := guestsMail.Record(ctx, s.db, "to ada", nil)
		return err
	})
	outcome := s.confirmSubject("ada")
	assert.True(s, outcome.IsComplete, "%+v", outcome.Remains)
	assert.Equal(s, ops.DataSubjectRecords{Owners: 1, OutboxMessages: 1, Jobs: 1, UnfinishedJobs: 1}, outcome.Erased)
	assert.True(s, s.isErased("stay-1"))
	assert.Empty(s, s.deliverMails(), "the publisher's job has inherited the owner's subject")
}

func ownerGoesLast(s *jobStore) {
	s.tell(s.Context(), guestsStays(), "stay-2", stayEvent{Guest: "bea"})
	_, err := guestsMail.Record(s.of("bea"), s.db, "clean-up", &occurrence.RecordOptions{UniqueKey: "bea"})
	require.NoError(s, err)
	waiting := s.eraseSubject(byOfficer, "bea")
	require.Len(s, waiting.Remains, 2)
	assert.Contains(s, waiting.Remains[1].Obstacle, "erased last")
	assert.False(s, s.isErased("stay-2"))
	assert.Equal(s, []string{"clean-up"}, s.deliverMails())
	assert.True(s, s.eraseSubject(byOfficer, "bea").IsComplete)
	assert.True(s, s.isErased("stay-2"))
}

func ownerKeepsToItsPreview(s *jobStore) {
	s.tell(s.Context(), guestsStays(), "stay-3", stayEvent{Guest: "cy"})
	d := byOfficer
	d.Seen = s.eraseSubject(ops.Decision{DryRun: true}, "cy").Seen
	s.tell(s.Context(), guestsStays(), "stay-3", stayEvent{})
	_, err := ops.EraseDataSubject(s.Context(), s.db, d, "cy", nil)
	require.ErrorAs(s, err, new(*ops.ChangedError))
	assert.False(s, s.isErased("stay-3"))
}

func ownersGoWithTheirFirstTenant(s *jobStore) {
	alp, sea := countersign.Namespace{EventStore: "default", Name: "alp"}, countersign.Namespace{EventStore: "default", Name: "sea"}
	inAlp, inSea := countersign.WithTenant(s.Context(), alp), countersign.WithTenant(s.Context(), sea)
	m := sharedStays()
	s.tell(s.Context(), m, "alp/old", stayEvent{Effect: "without a tenant"})
	s.tell(inAlp, m, "rooms", stayEvent{})
	s.schedule(inAlp, "for alp", occurrence.ScheduleOptions{ID: "arrivals"})
	s.schedule(inAlp, "for alp", occurrence.ScheduleOptions{ID: "own", Scope: alp.Scope()})
	m.PerTenant = true
	_, err := durable.NewHost(s.db, m, nil).Handle(s.Context(), durable.Grant{Owner: "alp/old"}, durable.Inbox{ID: "1"}, stayEvent{})
	require.ErrorIs(s, err, countersign.ErrMalformed)
	s.tell(inAlp, m, "alp/old", stayEvent{})
	s.tell(inAlp, m, "alp/new", stayEvent{Effect: "timer", At: farFuture})
	s.tell(inSea, m, "sea/new", stayEvent{})

	outcome, err := ops.EraseTenant(s.Context(), s.db, byOfficer, alp, nil)
	require.NoError(s, err)
	assert.True(s, outcome.IsComplete, "%+v", outcome.Remains)
	assert.Equal(s, 2, outcome.Found.Owners)
	assert.ElementsMatch(s, []string{"rooms", "arrivals"}, lastNames(outcome.LeftAlone))
	for owner, isErased := range map[string]bool{"alp/old": true, "alp/new": true, "sea/new": false, "rooms": false} {
		assert.Equal(s, isErased, s.isErased(owner), owner)
	}
	s.unschedule("arrivals")
}

func importDeclaresItsOwner(s *jobStore) {
	stream := []stayEvent{{Guest: "dan"}, {Guest: "dee"}, {}}
	m := guestsStays()
	require.NoError(s, durable.NewHost(s.db, m, nil).Import(s.Context(), "stay-4", stream))
	assert.Zero(s, s.eraseSubject(byOfficer, "dan").Erased)
	assert.Equal(s, 1, s.eraseSubject(byOfficer, "dee").Erased.Owners)
	m.PerTenant = true
	assert.ErrorIs(s, durable.NewHost(s.db, m, nil).Import(s.Context(), "stay-5", stream), countersign.ErrMalformed)
}

func sharedRecordsAreOnlyListed(s *jobStore) {
	s.tell(s.of("eve"), sharedStays(), "ledger/eve", stayEvent{})
	s.tell(s.of("eli"), sharedStays(), "ledger/eve", stayEvent{Guest: "eli"})
	_, err := durable.NewHost(s.db, sharedStays(), nil).Acquire(s.of("eve"), "acquired")
	require.NoError(s, err)
	for _, guest := range []string{"eve", "eli"} {
		s.schedule(s.of(guest), "report", occurrence.ScheduleOptions{ID: "report"})
	}
	s.tick()
	for guest, created := range map[string][]string{"eve": {"ledger/eve", "acquired", "report"}, "eli": nil} {
		outcome := s.confirmSubject(guest)
		assert.True(s, outcome.IsComplete)
		assert.Zero(s, outcome.Erased)
		assert.ElementsMatch(s, created, lastNames(outcome.LeftAlone))
	}
	assert.Equal(s, []string{"report"}, s.deliverMails())
	s.unschedule("report")
	s.schedule(s.Context(), "another", occurrence.ScheduleOptions{ID: "report"})
	assert.NotContains(s, lastNames(s.eraseSubject(byOfficer, "eve").LeftAlone), "report")
	s.unschedule("report")
}

func declaredScheduleGoesWithItsTicks(s *jobStore) {
	s.schedule(s.Context(), "to the desk", occurrence.ScheduleOptions{ID: "wake-up"})
	s.tick()
	s.schedule(s.Context(), "to fay", occurrence.ScheduleOptions{ID: "wake-up"})
	s.tick() // as by an older release, which gives a tick no subject
	s.schedule(s.Context(), "to fay", occurrence.ScheduleOptions{ID: "wake-up", DataSubject: "fay"})
	s.schedule(s.of(""), "to fay", occurrence.ScheduleOptions{ID: "wake-up"})
	s.tick()
	outcome := s.confirmSubject("fay")
	assert.True(s, outcome.IsComplete, "%+v", outcome.Remains)
	assert.Equal(s, ops.DataSubjectRecords{Schedules: 1, Jobs: 2, UnfinishedJobs: 2}, outcome.Erased)
	s.tick()
	assert.Equal(s, []string{"to the desk"}, s.deliverMails())
}

func namedScheduleIsWaitedFor(s *jobStore) {
	for guest, release := range map[string]func(o occurrence.ScheduleOptions){
		"removed":  func(o occurrence.ScheduleOptions) { s.unschedule(o.ID) },
		"shared":   func(o occurrence.ScheduleOptions) { s.schedule(s.of(""), "offer", o) },
		"declared": func(o occurrence.ScheduleOptions) { o.DataSubject = "declared"; s.schedule(s.Context(), "offer", o) },
	} {
		o := occurrence.ScheduleOptions{ID: "offers:" + guest}
		s.schedule(s.of(guest), "offer", o)
		s.schedule(s.Context(), "offer", o)
		s.schedule(s.of("somebody else"), "offer", o)
		s.tick()
		waiting := s.eraseSubject(byOfficer, guest)
		require.Len(s, waiting.Remains, 2, guest)
		assert.Contains(s, waiting.Remains[0].Obstacle, "Unschedule")
		assert.Contains(s, waiting.Remains[1].Obstacle, "It is a tick")
		assert.Equal(s, []string{"offer"}, s.deliverMails())
		assert.False(s, s.eraseSubject(byOfficer, guest).IsComplete)

		release(o)
		assert.True(s, s.eraseSubject(byOfficer, guest).IsComplete, guest)
		s.tick()
		assert.Equal(s, guest == "shared", len(s.deliverMails()) == 1, guest)
		s.unschedule(o.ID)
	}
}

func uniqueKeyNamesItsSubject(s *jobStore) {
	keys := []string{"alp/gus", "digest:alp/gus", "alp/gus/index", "alp/gus7", "a/alp/gus/b", "gus"}
	for _, key := range keys {
		_, err := guestsMail.Record(s.of("alp/gus"), s.db, key, &occurrence.RecordOptions{UniqueKey: key})
		require.NoError(s, err)
	}
	waiting := s.eraseSubject(byOfficer, "alp/gus")
	require.Len(s, waiting.Remains, len(keys))
	for at, job := range waiting.Remains {
		assert.Equal(s, at < 3, strings.Contains(job.Obstacle, "names this subject"), keys[at])
	}
	assert.ElementsMatch(s, keys, s.deliverMails())
	outcome := s.eraseSubject(byOfficer, "alp/gus")
	assert.True(s, outcome.IsComplete)
	assert.Equal(s, ops.DataSubjectRecords{Jobs: len(keys)}, outcome.Erased)
}

func (s *jobStore) planErasure(id string) ops.ErasurePlan {
	s.Helper()
	plan, err := ops.PlanErasure(s.Context(), s.db, ops.ErasureQuery{ID: id, Scan: true})
	require.NoError(s, err)
	return plan
}

func (s *jobStore) eraseAll(plan ops.ErasurePlan) ops.ErasureOutcome {
	s.Helper()
	outcome, err := ops.EraseAll(s.Context(), s.db, byOfficer, plan, nil)
	require.NoError(s, err)
	return outcome
}

func idErasureKeepsToWhatLayUnderAnOwner(s *jobStore) {
	s.record(guestsMail, "to hal", occurrence.RecordOptions{ID: "hal"})
	s.tell(s.Context(), sharedStays(), "hal", stayEvent{})
	plan := s.planErasure("hal")
	s.tell(s.Context(), sharedStays(), "hal", stayEvent{Effect: "payout-1", At: farFuture})
	outcome := s.eraseAll(plan)
	assert.Zero(s, outcome.Erased)
	assert.False(s, outcome.IsComplete)
	for _, r := range outcome.Remains.Records {
		assert.Contains(s, r.Obstacle, "changed since the preview")
	}

	again := s.planErasure("hal")
	assert.NotEqual(s, plan.Seen, again.Seen)
	assert.Contains(s, fmt.Sprint(again.Records), `It has 2 events and 1 outbox message: "payout-1" (stay, not sent yet).`)
	assert.True(s, s.eraseAll(again).IsComplete)
}

func idErasureNoticesAKeyThatIsUsedAgain(s *jobStore) {
	send := func(id string) {
		require.NoError(s, relay.Send(s.Context(), s.db, relay.Message{Kind: "mail", Key: "ida", ID: id, Payload: []byte("1")}))
		s.publishAll(nil)
	}
	send("first")
	plan := s.planErasure("ida")
	require.True(s, s.eraseAll(plan).IsComplete)
	send("of another person")
	assert.Zero(s, s.eraseAll(plan).Erased)
}

func labelsFollowExportAndRetention(s *jobStore) {
	s.tell(s.Context(), guestsStays(), "stay-6", stayEvent{Guest: "joe"})
	s.tell(s.of("joe"), sharedStays(), "stock", stayEvent{})
	s.schedule(s.Context(), "to joe", occurrence.ScheduleOptions{ID: "joe's", DataSubject: "joe"})
	prunedExport := func() string {
		_, err := retention.PruneAll(s.Context(), s.db.(retention.Store), retention.Policy{Jobs: time.Hour}, nil)
		require.NoError(s, err)
		var export strings.Builder
		require.NoError(s, storeadmin.Export(s.Context(), s.engine, &export))
		return export.String()
	}
	export, copied := prunedExport(), memory.New()
	require.NoError(s, storeadmin.Import(s.Context(), copied.Store, strings.NewReader(export)))
	outcome, err := ops.EraseDataSubject(s.Context(), copied, byOfficer, "joe", nil)
	require.NoError(s, err)
	assert.Equal(s, ops.DataSubjectRecords{Owners: 1, Schedules: 1}, outcome.Erased)
	assert.Equal(s, []string{"stock"}, lastNames(outcome.LeftAlone))

	for _, owner := range []string{"stay-6", "stock"} {
		_, err := s.db.EraseOwner(s.Context(), durable.EndOwner{Owner: owner, Operator: "ann"})
		require.NoError(s, err)
	}
	const labelRow = `"table":"data_subjects"`
	assert.Equal(s, strings.Count(export, labelRow)-2, strings.Count(prunedExport(), labelRow))
}
