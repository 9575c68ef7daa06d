package maintenance

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/neglect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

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
		comparePublicBacklog(t, p.NewReader(), db)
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
