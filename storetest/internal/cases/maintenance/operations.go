package maintenance

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/neglect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine/storereader"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/trigger"
)

// OperationsCases are about what operators see and do.
var OperationsCases = []suite.Case{
	{Group: "operations", Name: "what_waits_is_told", Needs: []suite.Need{suite.AnyOf(suite.NeedQueues, suite.NeedRelays, suite.NeedObservers, suite.NeedEvidence)}, Run: tellWhatWaits},
	{Group: "operations", Name: "acts_of_operators_are_recorded", Needs: []suite.Need{suite.NeedActs}, Run: recordActs},
	{Group: "operations", Name: "what_became_of_something_is_told", Needs: []suite.Need{suite.AnyOf(suite.NeedQueues, suite.NeedRelays)}, Run: tellStories},
	{Group: "operations", Name: "records_are_found_by_an_id", Needs: []suite.Need{suite.AnyOf(suite.NeedEvidence, suite.NeedAnswerReads)}, Run: findByID},
}

// A waiting has a job, two effects, a partition and a message that all need somebody, as far as the backend has such things.
type waiting struct {
	*session.Session
	since    time.Time
	scope    countersign.Scope
	job      occurrence.Claimed
	observer eventlog.ObserverKey
	fence    uint64
	record   ack.Record

	hasJobs, hasEffects, hasPartition, hasMessage bool
}

func newWaiting(t suite.T, h suite.Harness) *waiting {
	w := &waiting{Session: session.New(t, h), scope: countersign.Application("shop")}
	w.DB.Clock.Pass(1000 * time.Hour)
	w.since = model.Microseconds(w.DB.Clock.Now())
	if w.hasJobs = w.CanTest(suite.NeedQueues); w.hasJobs {
		w.quarantineJob()
	}
	if w.hasEffects = w.CanTest(suite.NeedOwners, suite.NeedRelays); w.hasEffects {
		w.parkEffect()
	}
	if w.hasPartition = w.CanTest(suite.NeedEvents, suite.NeedObservers); w.hasPartition {
		w.failPartition()
	}
	if w.hasMessage = w.CanTest(suite.NeedEvidence); w.hasMessage {
		w.loseResponse()
	}
	w.DB.Clock.Pass(time.Minute)
	return w
}

func (w *waiting) check(what string, err error) {
	w.Helper()
	if err != nil {
		w.Fatalf("%s: %v", what, err)
	}
}

func (w *waiting) quarantineJob() {
	w.Helper()
	ctx := w.Context()
	_, err := w.Store.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "send", Schema: []byte("true")}}})
	w.check("trigger", err)
	for _, r := range []occurrence.Record{{IdempotencyID: "first"}, {IdempotencyID: "second"}, {IdempotencyID: "later", NotBefore: w.since.Add(time.Hour)}} {
		r.Trigger, r.Payload = "send", []byte("1")
		_, err := w.Store.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: w.scope, Records: []occurrence.Record{r}})
		w.check("record", err)
		w.DB.Clock.Pass(time.Second)
	}
	claimed, err := w.Store.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: w.scope, Worker: "w", Max: 1})
	if w.check("claim", err); len(claimed) != 1 {
		w.Fatalf("claimed %d jobs", len(claimed))
	}
	w.job = claimed[0]
	_, err = w.Store.FailOccurrence(ctx, occurrence.FailOccurrence{Scope: w.scope, Lease: w.job.Lease, Error: "no", Never: true})
	w.check("fail", err)
}

func (w *waiting) parkEffect() {
	w.Helper()
	ctx := w.Context()
	for i, kind := range []string{"mail", "mail", "stock"} {
		_, err := w.Store.CommitOwner(ctx, durable.Commit{
			Owner: fmt.Sprint("owner ", i), Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(sample.PayloadOf("")), Effects: []durable.Intent{{ID: "effect/1", Kind: kind, Payload: sample.PayloadOf("")}},
		})
		w.check("commit", err)
	}
	effects, err := w.Store.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r", Kinds: []string{"stock"}})
	if w.check("claim effects", err); len(effects) != 1 {
		w.Fatalf("claimed the effects of %d owners", len(effects))
	}
	_, err = w.Store.SettleEffects(ctx, relay.SettleEffects{Lease: effects[0].Lease, Failed: "effect/1", Error: "no", Park: true})
	w.check("park", err)
}

func (w *waiting) failPartition() {
	w.Helper()
	ctx := w.Context()
	w.Send(model.Accepted, sample.Register(sample.StandardTypes...))
	w.Send(model.Accepted, sample.AppendOf(sample.FullEvent("a"), sample.FullEvent("b")))
	w.observer = eventlog.ObserverKey{Sequence: sample.AppendOf().Sequence, Name: "reader"}
	state, err := w.Store.ClaimObserver(ctx, eventlog.ClaimObserver{Key: w.observer, Holder: "h"})
	w.check("observer", err)
	w.fence = state.Fence
	_, err = w.Store.SaveObserver(ctx, eventlog.SaveObserver{Key: w.observer, Fence: w.fence, Next: 1, Partitions: []eventlog.PartitionProgress{{Source: sample.FullEvent("a").Source, Failed: true, Error: "no"}}})
	w.check("save", err)
}

func (w *waiting) loseResponse() {
	w.Helper()
	ctx := w.Context()
	admitted, err := w.Store.AdmitDelivery(ctx, ack.AdmitDelivery{Key: "order-1", Delivery: "d", Owner: "w", Attempt: "a", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: ack.Terms{Effect: ack.ExternalWithoutLookup, Lease: time.Minute}})
	w.check("admit", err)
	recorded, err := w.Store.RecordEvidence(ctx, ack.RecordEvidence{Key: "order-1", Owner: "w", FencingVersion: admitted.Record.FencingVersion, Steps: []ack.Step{{Event: ack.ResponseLost}, {Event: ack.GiveBack}}})
	w.check("lose a response", err)
	w.record = recorded.Record
}

func tellWhatWaits(t suite.T, h suite.Harness) {
	w := newWaiting(t, h)
	ctx := t.Context()
	if w.hasJobs {
		scopes, err := w.Store.ListQueues(ctx)
		if err != nil || !slices.Equal(scopes, []countersign.Scope{w.scope}) {
			t.Errorf("want the queue %v, got %v, %v", w.scope, scopes, err)
		}
		queue, err := w.Store.ReadQueue(ctx, w.scope)
		if err != nil || len(queue) != 1 || !queue[0].WaitingSince.Equal(w.since.Add(time.Second)) || queue[0].Counts[occurrence.Quarantined] != 1 || queue[0].Counts[occurrence.Waiting] != 2 {
			t.Errorf("want one job quarantined, and two waiting, the first since %v; got %+v, %v", w.since.Add(time.Second), queue, err)
		}
	}
	if w.hasEffects {
		backlog, err := w.Store.ReadBacklog(ctx)
		if err != nil || len(backlog) != 2 || backlog[0].Kind != "mail" || backlog[0].Owners != 2 || backlog[0].Since.Before(w.since) || backlog[0].Parked != 0 ||
			backlog[1].Kind != "stock" || backlog[1].Owners != 0 || backlog[1].Parked != 1 {
			t.Errorf("want two owners that wait for mail, and one parked effect of kind stock, got %+v, %v", backlog, err)
		}
	}
	if w.hasPartition {
		observers, err := w.Store.ListObservers(ctx)
		if err != nil || len(observers) != 1 || observers[0].Key != w.observer.Named() || observers[0].Lag != 1 || observers[0].Retrying != 1 || observers[0].Quarantined != 0 {
			t.Errorf("want an observer that is one event behind, with a partition that is retried, got %+v, %v", observers, err)
		}
	}
	if w.hasMessage {
		counts, err := w.Store.CountEvidence(ctx)
		if err != nil || len(counts) != 1 || counts[ack.EffectIndeterminate] != 1 {
			t.Errorf("want one effect of unknown outcome, got %v, %v", counts, err)
		}
	}
}

func recordActs(t suite.T, h suite.Harness) {
	w := newWaiting(t, h)
	ctx := t.Context()
	const ann, why = "ann", "it is repaired"
	var want []audit.Act
	act := func(action string, subject countersign.Subject, err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%s %s: %v", action, subject, err)
		}
		want = append(want, audit.Act{At: model.Microseconds(w.DB.Clock.Now()), Operator: ann, Action: action, Subject: subject, Reason: why})
		w.DB.Clock.Pass(time.Second)
	}
	if w.hasJobs {
		job := countersign.NewSubject(countersign.JobSubject, w.job.ID)
		_, err := w.Store.RetryQuarantined(ctx, occurrence.RetryQuarantined{Scope: w.scope, ID: w.job.ID, Operator: ann, Reason: why})
		act("retry", job, err)
		_, err = w.Store.CancelOccurrence(ctx, occurrence.CancelOccurrence{Scope: w.scope, ID: w.job.ID, Operator: ann, Reason: why})
		act("cancel", job, err)
		if _, err := w.Store.CancelOccurrence(ctx, occurrence.CancelOccurrence{Scope: w.scope, ID: w.job.ID, Operator: ann, Reason: why}); err == nil {
			t.Errorf("a job was cancelled twice")
		}
		for _, pause := range []bool{true, false} {
			_, err = w.Store.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{Scope: w.scope, Trigger: "send", Pause: pause, Resume: !pause, Operator: ann, Reason: why})
			act(map[bool]string{true: "pause", false: "resume"}[pause], countersign.NewSubject(countersign.TriggerSubject, "shop", "", "send"), err)
		}
	}
	if w.hasEffects {
		resolve := relay.ResolveParked{Owner: "owner 2", EffectID: "effect/1", Operator: ann, Reason: why}
		_, err := w.Store.SkipParked(ctx, resolve)
		act("skip", "effect/owner%202/effect%2F1", err)
	}
	source := sample.FullEvent("a").Source
	sequence := w.observer.Named().Sequence
	partition := countersign.NewSubject(countersign.PartitionSubject, sequence.Namespace.EventStore, sequence.Namespace.Name, sequence.Name, "reader", source)
	if w.hasPartition {
		_, err := w.Store.RetryPartition(ctx, eventlog.RetryPartition{Key: w.observer, Source: source, Operator: ann, Reason: why})
		act("retry", partition, err)
	}
	if w.hasMessage {
		_, err := ack.Resolve(ctx, w.Store, ack.Resolution{Record: w.record, Operator: ann, Reason: why, Absent: true})
		act("absent", "delivery/order-1", err)
	}
	if w.hasEffects && w.CanTest(suite.NeedClosing) {
		_, err := w.Store.CloseOwner(ctx, durable.EndOwner{Owner: "owner 2", Operator: ann, Reason: why})
		act("close", "owner/owner%202", err)
		_, err = w.Store.EraseOwner(ctx, durable.EndOwner{Owner: "owner 2", Operator: ann, Reason: why})
		act("erase", "owner/owner%202", err)
	}
	if w.hasPartition {
		_, err := w.Store.ReplayObserver(ctx, eventlog.ReplayObserver{Key: w.observer, Source: source, Operator: ann, Reason: why})
		act("replay", partition, err)
	}
	for _, person := range []countersign.Subject{"person/1", "person/2"} {
		act("erase", person, w.Store.RecordAct(ctx, audit.Act{Operator: ann, Action: "erase", Subject: person, Reason: why}))
	}

	var got []audit.Act
	for req := (audit.ListActs{Limit: 2}); ; {
		page, err := w.Store.ListActs(ctx, req)
		if err != nil {
			t.Fatalf("list: %v", err)
		}
		got = append(got, page.Acts...)
		if req.After = page.Next; req.After == "" {
			break
		}
	}
	if deep.Text(got) != deep.Text(want) {
		t.Errorf("the acts are wrong:\n%s", deep.Diff(want, got))
	}
	last := want[len(want)-2:]
	if page, err := w.Store.ListActs(ctx, audit.ListActs{Since: last[0].At}); err != nil || deep.Text(page.Acts) != deep.Text(last) {
		t.Errorf("since %v: want the last two, got %+v, %v", last[0].At, page.Acts, err)
	}
	for _, a := range want[:len(want)-len(last)] {
		if kind, names, err := a.Subject.Parse(); err != nil || countersign.NewSubject(kind, names...) != a.Subject {
			t.Errorf("subject %q: %v", a.Subject, err)
		}
	}
}

// tellStories looks for jobs by their id and by what has recorded them, and reads the messages and effects of an owner.
func tellStories(t suite.T, h suite.Harness) {
	w := newWaiting(t, h)
	w.DB.Clock.Pass(time.Hour)
	at := model.Microseconds(w.DB.Clock.Now())
	if w.hasJobs {
		tellOfJobs(t, w, at)
	}
	if w.hasEffects && w.CanTest(suite.NeedClosing) {
		tellOfMessages(t, w, at)
	}
	if w.hasEffects {
		tellOfEffects(t, w, at)
	}
}

// tellOfJobs records jobs, from the time at on.
func tellOfJobs(t suite.T, w *waiting, at time.Time) {
	ctx := t.Context()
	cause := countersign.NewSubject(countersign.MessageSubject, "reserve", "order/1")
	other := countersign.Namespace{EventStore: "shop", Name: "eu"}.Scope()
	var want []occurrence.ReadOccurrence
	for i, by := range []countersign.Subject{cause, "", cause, "message/reserve/order", cause} {
		scope := []countersign.Scope{w.scope, other}[i/4]
		records := make([]occurrence.Record, 12)
		for n := range records {
			records[n] = occurrence.Record{Trigger: "send", IdempotencyID: fmt.Sprint(i, " ", n), Payload: []byte("1")}
			if id := occurrence.ID(scope, "send", records[n].IdempotencyID); by == cause {
				want = append(want, occurrence.ReadOccurrence{Scope: scope, ID: id})
			}
		}
		if _, err := w.Store.RecordOccurrences(countersign.WithCause(ctx, by), occurrence.RecordOccurrences{Scope: scope, Records: records}); err != nil {
			t.Fatalf("record: %v", err)
		}
		w.DB.Clock.Pass(time.Millisecond)
	}
	for _, c := range []struct {
		what string
		req  occurrence.FindOccurrences
		want []occurrence.ReadOccurrence
	}{
		{"all jobs of a message", occurrence.FindOccurrences{Cause: cause, From: at, Until: at.Add(time.Minute)}, want},
		{"its first job", occurrence.FindOccurrences{Cause: cause, From: at, Until: at, Limit: 1}, want[:1]},
		{"those of a moment", occurrence.FindOccurrences{Cause: cause, From: at.Add(time.Millisecond), Until: at.Add(2 * time.Millisecond)}, want[12:24]},
		{"those of later", occurrence.FindOccurrences{Cause: cause, From: at.Add(time.Second), Until: at.Add(time.Hour)}, nil},
		{"a job by its id", occurrence.FindOccurrences{ID: want[30].ID}, want[30:31]},
		{"an id that nobody has", occurrence.FindOccurrences{ID: strings.Repeat("0", 64)}, nil},
	} {
		if got, err := w.Store.FindOccurrences(ctx, c.req); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s: want %v, got %v, %v", c.what, c.want, got, err)
		}
	}
}

func tellOfMessages(t suite.T, w *waiting, at time.Time) {
	ctx := t.Context()
	messages, err := w.Store.ListMessages(ctx, durable.ListMessages{Owner: "owner 2"})
	if err != nil || len(messages) != 1 || messages[0].ID != "m" || messages[0].CommittedThrough != 1 || messages[0].At.Before(w.since) || messages[0].At.After(at) {
		t.Errorf("want the message m, got %+v, %v", messages, err)
	}
	if rest, err := w.Store.ListMessages(ctx, durable.ListMessages{Owner: "owner 2", After: "m"}); err != nil || len(rest) != 0 {
		t.Errorf("want no message after m, got %+v, %v", rest, err)
	}
}

func tellOfEffects(t suite.T, w *waiting, at time.Time) {
	ctx := t.Context()
	status := func(owner string) relay.EffectStatus {
		t.Helper()
		all, err := w.Store.ListEffects(ctx, relay.ListEffects{Owner: owner})
		one, err2 := w.Store.ListEffects(ctx, relay.ListEffects{Owner: owner, ID: "effect/1"})
		if err != nil || err2 != nil || len(all) != 1 || len(one) != 1 || one[0].Effect.Payload.SchemaVersion == 0 {
			t.Fatalf("want one effect, got %+v, %v, and with its payload %+v, %v", all, err, one, err2)
		}
		if one[0].Effect.Payload = all[0].Effect.Payload; deep.Text(one) != deep.Text(all) || all[0].Effect.ID != "effect/1" || all[0].RequestedAt.Before(w.since) {
			t.Errorf("the same effect is told in two ways:\n%s", deep.Diff(all, one))
		}
		return all[0]
	}
	if s := status("owner 2"); s.ParkedAt.IsZero() || s.Error != "no" || s.Receipt != nil {
		t.Errorf("want a parked effect, got %+v", s)
	}
	if _, err := w.Store.SkipParked(ctx, relay.ResolveParked{Owner: "owner 2", EffectID: "effect/1", Operator: "ann"}); err != nil {
		t.Fatalf("skip: %v", err)
	}
	if s := status("owner 2"); !s.ParkedAt.IsZero() || s.Receipt == nil || s.Receipt.Outcome != durable.Rejected || !s.ReceivedAt.Equal(model.Microseconds(w.DB.Clock.Now())) {
		t.Errorf("want a rejected effect, got %+v", s)
	}
	claimed, err := w.Store.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r", Kinds: []string{"mail"}})
	if err != nil || len(claimed) != 1 {
		t.Fatalf("claimed %+v, %v", claimed, err)
	}
	if _, err := w.Store.SettleEffects(ctx, relay.SettleEffects{Lease: claimed[0].Lease, Failed: "effect/1", Error: "not now"}); err != nil {
		t.Fatalf("fail: %v", err)
	}
	if s := status(claimed[0].Owner); s.Attempts != 1 || s.Error != "not now" || !s.RetryAt.After(at) || !s.ParkedAt.IsZero() {
		t.Errorf("want an effect that has failed once, got %+v", s)
	}
	backlog, err := w.Store.ReadBacklog(ctx)
	if err != nil || len(backlog) != 1 || backlog[0].FailingOwner != claimed[0].Owner || backlog[0].FailingEffect != "effect/1" || backlog[0].Error != "not now" {
		t.Errorf("want to know which effect fails, got %+v, %v", backlog, err)
	}
}

// findByID looks for messages of which only the id is known, and not the handler or the scope.
func findByID(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	ids := []string{"order/1", "order/3", "order"}
	if s.CanTest(suite.NeedAnswerReads, suite.NeedTransactions) {
		findAnswersByID(t, s, ids)
	}
	if s.CanTest(suite.NeedEvidence) {
		findEvidenceByID(t, s, ids)
	}
}

func findAnswersByID(t suite.T, s *session.Session, ids []string) {
	ctx := t.Context()
	if has, err := session.HasOnce(ctx, s.Store.Backend); !has && err == nil {
		s.DB.Harness.Omit(t, suite.NeedAnswers)
		return
	}
	var answers []string
	for _, handler := range []string{"charge", "charge ", "reserve", "réserve"} {
		for _, id := range []string{"order/1", "order/2", "order/3"} {
			_, err := once.Do(ctx, session.DatabaseOf(s.Store), once.Message{Handler: handler, ID: id}, func(context.Context, session.OnceTx) (int, error) { return 1, nil })
			if err != nil {
				t.Fatalf("answer: %v", err)
			}
		}
		answers = append(answers, handler+" order/1", handler+" order/3")
	}
	answered, err := s.Store.FindAnswers(ctx, ids)
	var got []string
	for _, a := range answered {
		got = append(got, a.Handler+" "+a.ID)
	}
	if err != nil || !slices.Equal(got, answers) {
		t.Errorf("answers: want %q, got %q, %v", answers, got, err)
	}
}

func findEvidenceByID(t suite.T, s *session.Session, ids []string) {
	ctx := t.Context()
	var evidence []string
	// In the order of the keys. The second one has no scope, and the third one begins like the scope before it.
	for _, scope := range []string{"shop!:", "shop", "shop/eu:", "shop:", "shop;:"} {
		for _, key := range []string{"order/1", "order/2", "order/3"} {
			_, err := s.Store.AdmitDelivery(ctx, ack.AdmitDelivery{Key: scope + key, Delivery: "d", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: ack.Terms{Effect: ack.LocalAtomic, Lease: time.Minute}})
			if err != nil {
				t.Fatalf("admit: %v", err)
			}
		}
		if scope != "shop" {
			evidence = append(evidence, scope+"order/1", scope+"order/3")
		}
	}
	records, err := s.Store.FindEvidence(ctx, ids)
	var got []string
	for _, r := range records {
		got = append(got, r.Key)
	}
	if err != nil || !slices.Equal(got, evidence) {
		t.Errorf("evidence: want %q, got %q, %v", evidence, got, err)
	}
}

// UnfinishedCases are about finding work that waits.
var UnfinishedCases = []suite.Case{
	{Group: "operations", Name: "unfinished_work_is_found_without_its_runner", Needs: append([]suite.Need{suite.NeedReceipts, suite.NeedProjections}, suite.OperationsNeeds...), Run: findNeglectedWork},
	{Group: "operations", Name: "a_large_backlog_hides_no_other_kind", Needs: []suite.Need{suite.NeedOwners, suite.NeedRelays}, Run: findKindBehindBacklog},
	{Group: "operations", Name: "waiting_deliveries_are_listed_oldest_first", Needs: []suite.Need{suite.NeedLedger}, Run: listWaitingDeliveries},
}

func findNeglectedWork(t suite.T, h suite.Harness) {
	d := session.NewDatabase(t, h)
	d.Clock.Pass(1000 * time.Hour)
	db := d.Handle()
	want, err := neglect.Fill(t.Context(), db, d.Clock.Now(), d.Clock.Pass)
	if err != nil {
		t.Fatalf("fill the store: %v", err)
	}
	overview, err := ops.ReadOverview(t.Context(), db)
	if err != nil {
		t.Fatalf("ReadOverview: %v", err)
	}
	if !model.Microseconds(overview.Now).Equal(model.Microseconds(d.Clock.Now())) {
		t.Errorf("want the store's time %v, got %v", d.Clock.Now(), overview.Now)
	}
	wanted := neglect.Lines(want)
	found := neglect.Lines(overview.Places)
	for _, line := range wanted {
		if !slices.Contains(found, line) {
			t.Errorf("the overview lacks %s", line)
		}
	}
	for _, line := range found {
		if !slices.Contains(wanted, line) {
			t.Errorf("the overview must not have %s", line)
		}
	}
	if p, isEngine := port.Of(db).(inspect.Port); isEngine {
		comparePublicBacklog(t, storereader.New(p), db)
	}
}

// comparePublicBacklog checks the public methods of a store whose overview does not come from them.
func comparePublicBacklog(t suite.T, reader inspect.Reader, db backlog.Store) {
	public := backlog.Plain{Store: db}
	scopes, err := public.ListQueues(t.Context())
	if err != nil {
		t.Fatalf("ListQueues: %v", err)
	}
	req := inspect.ReadBacklog{Triggers: true, Schedules: true, Effects: true, Observers: true, Scopes: scopes}
	want, wantErr := reader.Backlog(t.Context(), req)
	got, err := public.Backlog(t.Context(), req)
	if err := errors.Join(wantErr, err); err != nil {
		t.Fatalf("read the backlog: %v", err)
	}
	if want, got := publicParts(want), publicParts(got); !reflect.DeepEqual(want, got) {
		t.Errorf("ReadQueue, ListSchedules, ReadBacklog and ListObservers: want %+v, got %+v", want, got)
	}
}

// publicParts returns what both readers tell of a backlog.
func publicParts(b inspect.Backlog) (parts []any) {
	for _, queue := range b.Queues {
		for _, t := range queue.Triggers {
			delete(t.Counts, occurrence.Completed)
			delete(t.Counts, occurrence.Cancelled)
			parts = append(parts, t.TriggerStatus)
		}
		for _, s := range queue.Schedules {
			parts = append(parts, s)
		}
	}
	for _, kind := range b.Effects {
		if kind.Owners+kind.Parked > 0 {
			parts = append(parts, kind.Backlog)
		}
	}
	for _, o := range b.Observers {
		parts = append(parts, o.ObserverStatus)
	}
	return parts
}

func findKindBehindBacklog(t suite.T, h suite.Harness) {
	d := session.NewDatabase(t, h)
	db := d.Handle()
	commit := func(owner string, effects []durable.Intent) {
		_, err := db.CommitOwner(t.Context(), durable.Commit{Owner: owner, Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(sample.PayloadOf("")), Effects: effects})
		if err != nil {
			t.Fatalf("CommitOwner: %v", err)
		}
	}
	due := model.Microseconds(d.Clock.Now()).Add(time.Hour)
	timers := make([]durable.Intent, relay.MaxBacklog/2)
	for i := range timers {
		timers[i] = durable.Intent{ID: fmt.Sprint(i), Kind: "many", Payload: sample.PayloadOf(""), NotBefore: due}
	}
	commit("first", timers)
	commit("second", timers)
	commit("third", []durable.Intent{{ID: "1", Kind: "one", Payload: sample.PayloadOf(""), NotBefore: due.Add(time.Hour)}})
	d.Clock.Pass(3 * time.Hour)
	got, err := db.ReadBacklog(t.Context())
	want := []relay.Backlog{{Kind: "many", Owners: 2, Since: due}, {Kind: "one", Owners: 1, Since: due.Add(time.Hour)}}
	isSame := func(a, b relay.Backlog) bool {
		return a.Kind == b.Kind && a.Owners == b.Owners && a.Since.Equal(b.Since)
	}
	if err != nil || !slices.EqualFunc(want, got, isSame) {
		t.Errorf("want %+v, got %+v, %v", want, got, err)
	}
}

func listWaitingDeliveries(t suite.T, h suite.Harness) {
	d := session.NewDatabase(t, h)
	db := d.Handle()
	deliver := func(key string, steps ...ack.Step) {
		d.Clock.Pass(time.Hour)
		terms := ack.Terms{Effect: ack.Reproducible, Lease: time.Minute}
		admitted, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: key, Delivery: "d", Owner: "w", Attempt: "a", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: terms})
		if err == nil && steps != nil {
			_, err = db.RecordEvidence(t.Context(), ack.RecordEvidence{Key: key, Owner: "w", FencingVersion: admitted.Record.FencingVersion, Steps: steps})
		}
		if err != nil {
			t.Fatalf("deliver %s: %v", key, err)
		}
	}
	for _, key := range []string{"again", "z", "confirmed", "given up", "y"} {
		deliver(key)
	}
	deliver("confirmed", ack.Step{Event: ack.Evidenced, Value: "e"})
	deliver("given up", ack.Step{Event: ack.GiveUp, Value: "no"})
	deliver("again")
	want := []string{"z", "y", "again"}
	var got []string
	req := ack.ListEvidence{Waiting: true, Limit: 2}
	for range 10 {
		page, err := db.ListEvidence(t.Context(), req)
		if err != nil {
			t.Fatalf("ListEvidence: %v", err)
		}
		for _, r := range page.Records {
			got = append(got, r.Key)
		}
		req.After = page.Next
		if page.Next == "" {
			break
		}
	}
	if !slices.Equal(want, got) {
		t.Errorf("want %q, got %q", want, got)
	}
}
