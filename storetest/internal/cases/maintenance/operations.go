package storetest

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/trigger"
)

var operationsCases = []Case{
	{"operations", "what_waits_is_told", []Need{anyOf(NeedQueues, NeedRelays, NeedObservers, NeedEvidence)}, tellWhatWaits},
	{"operations", "acts_of_operators_are_recorded", []Need{needActs}, recordActs},
	{"operations", "what_became_of_something_is_told", []Need{anyOf(NeedQueues, NeedRelays)}, tellStories},
	{"operations", "records_are_found_by_an_id", []Need{anyOf(NeedEvidence, needAnswerReads)}, findByID},
}

// A waiting has a job, two effects, a partition and a message that all need somebody, as far as the backend has such things.
type waiting struct {
	*session
	since    time.Time
	scope    countersign.Scope
	job      occurrence.Claimed
	observer eventlog.ObserverKey
	fence    uint64
	record   ack.Record

	hasJobs, hasEffects, hasPartition, hasMessage bool
}

func newWaiting(t T, h Harness) *waiting {
	w := &waiting{session: newSession(t, h), scope: countersign.Application("shop")}
	w.db.clock.pass(1000 * time.Hour)
	w.since = microseconds(w.db.clock.Now())
	if w.hasJobs = w.canTest(NeedQueues); w.hasJobs {
		w.quarantineJob()
	}
	if w.hasEffects = w.canTest(NeedOwners, NeedRelays); w.hasEffects {
		w.parkEffect()
	}
	if w.hasPartition = w.canTest(NeedEvents, NeedObservers); w.hasPartition {
		w.failPartition()
	}
	if w.hasMessage = w.canTest(NeedEvidence); w.hasMessage {
		w.loseResponse()
	}
	w.db.clock.pass(time.Minute)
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
	_, err := w.store.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "send", Schema: []byte("true")}}})
	w.check("trigger", err)
	for _, r := range []occurrence.Record{{IdempotencyID: "first"}, {IdempotencyID: "second"}, {IdempotencyID: "later", NotBefore: w.since.Add(time.Hour)}} {
		r.Trigger, r.Payload = "send", []byte("1")
		_, err := w.store.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: w.scope, Records: []occurrence.Record{r}})
		w.check("record", err)
		w.db.clock.pass(time.Second)
	}
	claimed, err := w.store.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: w.scope, Worker: "w", Max: 1})
	if w.check("claim", err); len(claimed) != 1 {
		w.Fatalf("claimed %d jobs", len(claimed))
	}
	w.job = claimed[0]
	_, err = w.store.FailOccurrence(ctx, occurrence.FailOccurrence{Scope: w.scope, Lease: w.job.Lease, Error: "no", Never: true})
	w.check("fail", err)
}

func (w *waiting) parkEffect() {
	w.Helper()
	ctx := w.Context()
	for i, kind := range []string{"mail", "mail", "stock"} {
		_, err := w.store.CommitOwner(ctx, durable.Commit{
			Owner: fmt.Sprint("owner ", i), Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payloadOf("")), Effects: []durable.Intent{{ID: "effect/1", Kind: kind, Payload: payloadOf("")}},
		})
		w.check("commit", err)
	}
	effects, err := w.store.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r", Kinds: []string{"stock"}})
	if w.check("claim effects", err); len(effects) != 1 {
		w.Fatalf("claimed the effects of %d owners", len(effects))
	}
	_, err = w.store.SettleEffects(ctx, relay.SettleEffects{Lease: effects[0].Lease, Failed: "effect/1", Error: "no", Park: true})
	w.check("park", err)
}

func (w *waiting) failPartition() {
	w.Helper()
	ctx := w.Context()
	w.send(accepted, register(standardTypes...))
	w.send(accepted, appendOf(fullEvent("a"), fullEvent("b")))
	w.observer = eventlog.ObserverKey{Sequence: appendOf().Sequence, Name: "reader"}
	state, err := w.store.ClaimObserver(ctx, eventlog.ClaimObserver{Key: w.observer, Holder: "h"})
	w.check("observer", err)
	w.fence = state.Fence
	_, err = w.store.SaveObserver(ctx, eventlog.SaveObserver{Key: w.observer, Fence: w.fence, Next: 1, Partitions: []eventlog.PartitionProgress{{Source: fullEvent("a").Source, Failed: true, Error: "no"}}})
	w.check("save", err)
}

func (w *waiting) loseResponse() {
	w.Helper()
	ctx := w.Context()
	admitted, err := w.store.AdmitDelivery(ctx, ack.AdmitDelivery{Key: "order-1", Delivery: "d", Owner: "w", Attempt: "a", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: ack.Terms{Effect: ack.ExternalWithoutLookup, Lease: time.Minute}})
	w.check("admit", err)
	recorded, err := w.store.RecordEvidence(ctx, ack.RecordEvidence{Key: "order-1", Owner: "w", FencingVersion: admitted.Record.FencingVersion, Steps: []ack.Step{{Event: ack.ResponseLost}, {Event: ack.GiveBack}}})
	w.check("lose a response", err)
	w.record = recorded.Record
}

func tellWhatWaits(t T, h Harness) {
	w := newWaiting(t, h)
	ctx := t.Context()
	if w.hasJobs {
		scopes, err := w.store.ListQueues(ctx)
		if err != nil || !slices.Equal(scopes, []countersign.Scope{w.scope}) {
			t.Errorf("want the queue %v, got %v, %v", w.scope, scopes, err)
		}
		queue, err := w.store.ReadQueue(ctx, w.scope)
		if err != nil || len(queue) != 1 || !queue[0].WaitingSince.Equal(w.since.Add(time.Second)) || queue[0].Counts[occurrence.Quarantined] != 1 || queue[0].Counts[occurrence.Waiting] != 2 {
			t.Errorf("want one job quarantined, and two waiting, the first since %v; got %+v, %v", w.since.Add(time.Second), queue, err)
		}
	}
	if w.hasEffects {
		backlog, err := w.store.ReadBacklog(ctx)
		if err != nil || len(backlog) != 2 || backlog[0].Kind != "mail" || backlog[0].Owners != 2 || backlog[0].Since.Before(w.since) || backlog[0].Parked != 0 ||
			backlog[1].Kind != "stock" || backlog[1].Owners != 0 || backlog[1].Parked != 1 {
			t.Errorf("want two owners that wait for mail, and one parked effect of kind stock, got %+v, %v", backlog, err)
		}
	}
	if w.hasPartition {
		observers, err := w.store.ListObservers(ctx)
		if err != nil || len(observers) != 1 || observers[0].Key != w.observer.Named() || observers[0].Lag != 1 || observers[0].Retrying != 1 || observers[0].Quarantined != 0 {
			t.Errorf("want an observer that is one event behind, with a partition that is retried, got %+v, %v", observers, err)
		}
	}
	if w.hasMessage {
		counts, err := w.store.CountEvidence(ctx)
		if err != nil || len(counts) != 1 || counts[ack.EffectIndeterminate] != 1 {
			t.Errorf("want one effect of unknown outcome, got %v, %v", counts, err)
		}
	}
}

func recordActs(t T, h Harness) {
	w := newWaiting(t, h)
	ctx := t.Context()
	const ann, why = "ann", "it is repaired"
	var want []audit.Act
	act := func(action string, subject countersign.Subject, err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%s %s: %v", action, subject, err)
		}
		want = append(want, audit.Act{At: microseconds(w.db.clock.Now()), Operator: ann, Action: action, Subject: subject, Reason: why})
		w.db.clock.pass(time.Second)
	}
	if w.hasJobs {
		job := countersign.NewSubject(countersign.JobSubject, w.job.ID)
		_, err := w.store.RetryQuarantined(ctx, occurrence.RetryQuarantined{Scope: w.scope, ID: w.job.ID, Operator: ann, Reason: why})
		act("retry", job, err)
		_, err = w.store.CancelOccurrence(ctx, occurrence.CancelOccurrence{Scope: w.scope, ID: w.job.ID, Operator: ann, Reason: why})
		act("cancel", job, err)
		if _, err := w.store.CancelOccurrence(ctx, occurrence.CancelOccurrence{Scope: w.scope, ID: w.job.ID, Operator: ann, Reason: why}); err == nil {
			t.Errorf("a job was cancelled twice")
		}
		for _, pause := range []bool{true, false} {
			_, err = w.store.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{Scope: w.scope, Trigger: "send", Pause: pause, Resume: !pause, Operator: ann, Reason: why})
			act(map[bool]string{true: "pause", false: "resume"}[pause], countersign.NewSubject(countersign.TriggerSubject, "shop", "", "send"), err)
		}
	}
	if w.hasEffects {
		resolve := relay.ResolveParked{Owner: "owner 2", EffectID: "effect/1", Operator: ann, Reason: why}
		_, err := w.store.SkipParked(ctx, resolve)
		act("skip", "effect/owner%202/effect%2F1", err)
	}
	source := fullEvent("a").Source
	sequence := w.observer.Named().Sequence
	partition := countersign.NewSubject(countersign.PartitionSubject, sequence.Namespace.EventStore, sequence.Namespace.Name, sequence.Name, "reader", source)
	if w.hasPartition {
		_, err := w.store.RetryPartition(ctx, eventlog.RetryPartition{Key: w.observer, Source: source, Operator: ann, Reason: why})
		act("retry", partition, err)
	}
	if w.hasMessage {
		_, err := ack.Resolve(ctx, w.store, ack.Resolution{Record: w.record, Operator: ann, Reason: why, Absent: true})
		act("absent", "delivery/order-1", err)
	}
	if w.hasEffects && w.canTest(NeedClosing) {
		_, err := w.store.CloseOwner(ctx, durable.EndOwner{Owner: "owner 2", Operator: ann, Reason: why})
		act("close", "owner/owner%202", err)
		_, err = w.store.EraseOwner(ctx, durable.EndOwner{Owner: "owner 2", Operator: ann, Reason: why})
		act("erase", "owner/owner%202", err)
	}
	if w.hasPartition {
		_, err := w.store.ReplayObserver(ctx, eventlog.ReplayObserver{Key: w.observer, Source: source, Operator: ann, Reason: why})
		act("replay", partition, err)
	}
	for _, person := range []countersign.Subject{"person/1", "person/2"} {
		act("erase", person, w.store.RecordAct(ctx, audit.Act{Operator: ann, Action: "erase", Subject: person, Reason: why}))
	}

	var got []audit.Act
	for req := (audit.ListActs{Limit: 2}); ; {
		page, err := w.store.ListActs(ctx, req)
		if err != nil {
			t.Fatalf("list: %v", err)
		}
		got = append(got, page.Acts...)
		if req.After = page.Next; req.After == "" {
			break
		}
	}
	if text(got) != text(want) {
		t.Errorf("the acts are wrong:\n%s", diffLines(text(want), text(got)))
	}
	last := want[len(want)-2:]
	if page, err := w.store.ListActs(ctx, audit.ListActs{Since: last[0].At}); err != nil || text(page.Acts) != text(last) {
		t.Errorf("since %v: want the last two, got %+v, %v", last[0].At, page.Acts, err)
	}
	for _, a := range want[:len(want)-len(last)] {
		if kind, names, err := a.Subject.Parse(); err != nil || countersign.NewSubject(kind, names...) != a.Subject {
			t.Errorf("subject %q: %v", a.Subject, err)
		}
	}
}

// tellStories looks for jobs by their id and by what has recorded them, and reads the messages and effects of an owner.
func tellStories(t T, h Harness) {
	w := newWaiting(t, h)
	w.db.clock.pass(time.Hour)
	at := microseconds(w.db.clock.Now())
	if w.hasJobs {
		tellOfJobs(t, w, at)
	}
	if w.hasEffects && w.canTest(NeedClosing) {
		tellOfMessages(t, w, at)
	}
	if w.hasEffects {
		tellOfEffects(t, w, at)
	}
}

// tellOfJobs records jobs, from the time at on.
func tellOfJobs(t T, w *waiting, at time.Time) {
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
		if _, err := w.store.RecordOccurrences(countersign.WithCause(ctx, by), occurrence.RecordOccurrences{Scope: scope, Records: records}); err != nil {
			t.Fatalf("record: %v", err)
		}
		w.db.clock.pass(time.Millisecond)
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
		if got, err := w.store.FindOccurrences(ctx, c.req); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%s: want %v, got %v, %v", c.what, c.want, got, err)
		}
	}
}

func tellOfMessages(t T, w *waiting, at time.Time) {
	ctx := t.Context()
	messages, err := w.store.ListMessages(ctx, durable.ListMessages{Owner: "owner 2"})
	if err != nil || len(messages) != 1 || messages[0].ID != "m" || messages[0].CommittedThrough != 1 || messages[0].At.Before(w.since) || messages[0].At.After(at) {
		t.Errorf("want the message m, got %+v, %v", messages, err)
	}
	if rest, err := w.store.ListMessages(ctx, durable.ListMessages{Owner: "owner 2", After: "m"}); err != nil || len(rest) != 0 {
		t.Errorf("want no message after m, got %+v, %v", rest, err)
	}
}

func tellOfEffects(t T, w *waiting, at time.Time) {
	ctx := t.Context()
	status := func(owner string) relay.EffectStatus {
		t.Helper()
		all, err := w.store.ListEffects(ctx, relay.ListEffects{Owner: owner})
		one, err2 := w.store.ListEffects(ctx, relay.ListEffects{Owner: owner, ID: "effect/1"})
		if err != nil || err2 != nil || len(all) != 1 || len(one) != 1 || one[0].Effect.Payload.SchemaVersion == 0 {
			t.Fatalf("want one effect, got %+v, %v, and with its payload %+v, %v", all, err, one, err2)
		}
		if one[0].Effect.Payload = all[0].Effect.Payload; text(one) != text(all) || all[0].Effect.ID != "effect/1" || all[0].RequestedAt.Before(w.since) {
			t.Errorf("the same effect is told in two ways:\n%s", diffLines(text(all), text(one)))
		}
		return all[0]
	}
	if s := status("owner 2"); s.ParkedAt.IsZero() || s.Error != "no" || s.Receipt != nil {
		t.Errorf("want a parked effect, got %+v", s)
	}
	if _, err := w.store.SkipParked(ctx, relay.ResolveParked{Owner: "owner 2", EffectID: "effect/1", Operator: "ann"}); err != nil {
		t.Fatalf("skip: %v", err)
	}
	if s := status("owner 2"); !s.ParkedAt.IsZero() || s.Receipt == nil || s.Receipt.Outcome != durable.Rejected || !s.ReceivedAt.Equal(microseconds(w.db.clock.Now())) {
		t.Errorf("want a rejected effect, got %+v", s)
	}
	claimed, err := w.store.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r", Kinds: []string{"mail"}})
	if err != nil || len(claimed) != 1 {
		t.Fatalf("claimed %+v, %v", claimed, err)
	}
	if _, err := w.store.SettleEffects(ctx, relay.SettleEffects{Lease: claimed[0].Lease, Failed: "effect/1", Error: "not now"}); err != nil {
		t.Fatalf("fail: %v", err)
	}
	if s := status(claimed[0].Owner); s.Attempts != 1 || s.Error != "not now" || !s.RetryAt.After(at) || !s.ParkedAt.IsZero() {
		t.Errorf("want an effect that has failed once, got %+v", s)
	}
	backlog, err := w.store.ReadBacklog(ctx)
	if err != nil || len(backlog) != 1 || backlog[0].FailingOwner != claimed[0].Owner || backlog[0].FailingEffect != "effect/1" || backlog[0].Error != "not now" {
		t.Errorf("want to know which effect fails, got %+v, %v", backlog, err)
	}
}

// findByID looks for messages of which only the id is known, and not the handler or the scope.
func findByID(t T, h Harness) {
	s := newSession(t, h)
	ids := []string{"order/1", "order/3", "order"}
	if s.canTest(needAnswerReads, NeedTransactions) {
		findAnswersByID(t, s, ids)
	}
	if s.canTest(NeedEvidence) {
		findEvidenceByID(t, s, ids)
	}
}

func findAnswersByID(t T, s *session, ids []string) {
	ctx := t.Context()
	if has, err := hasOnce(ctx, s.store.backend); !has && err == nil {
		s.db.h.omit(t, NeedAnswers)
		return
	}
	var answers []string
	for _, handler := range []string{"charge", "charge ", "reserve", "réserve"} {
		for _, id := range []string{"order/1", "order/2", "order/3"} {
			_, err := once.Do(ctx, databaseOf(s.store), once.Message{Handler: handler, ID: id}, func(context.Context, onceTx) (int, error) { return 1, nil })
			if err != nil {
				t.Fatalf("answer: %v", err)
			}
		}
		answers = append(answers, handler+" order/1", handler+" order/3")
	}
	answered, err := s.store.FindAnswers(ctx, ids)
	var got []string
	for _, a := range answered {
		got = append(got, a.Handler+" "+a.ID)
	}
	if err != nil || !slices.Equal(got, answers) {
		t.Errorf("answers: want %q, got %q, %v", answers, got, err)
	}
}

func findEvidenceByID(t T, s *session, ids []string) {
	ctx := t.Context()
	var evidence []string
	// In the order of the keys. The second one has no scope, and the third one begins like the scope before it.
	for _, scope := range []string{"shop!:", "shop", "shop/eu:", "shop:", "shop;:"} {
		for _, key := range []string{"order/1", "order/2", "order/3"} {
			_, err := s.store.AdmitDelivery(ctx, ack.AdmitDelivery{Key: scope + key, Delivery: "d", Fingerprints: []ack.Fingerprint{{Version: 1}}, Terms: ack.Terms{Effect: ack.LocalAtomic, Lease: time.Minute}})
			if err != nil {
				t.Fatalf("admit: %v", err)
			}
		}
		if scope != "shop" {
			evidence = append(evidence, scope+"order/1", scope+"order/3")
		}
	}
	records, err := s.store.FindEvidence(ctx, ids)
	var got []string
	for _, r := range records {
		got = append(got, r.Key)
	}
	if err != nil || !slices.Equal(got, evidence) {
		t.Errorf("evidence: want %q, got %q, %v", evidence, got, err)
	}
}
