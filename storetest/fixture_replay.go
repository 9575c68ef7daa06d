package storetest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/conformance"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
)

// embeddedFixtures returns a case for each fixture of package conformance.
var embeddedFixtures = sync.OnceValue(func() []Case {
	var all []Case
	for _, fsys := range []fs.FS{conformance.DurableOwner(), conformance.EventLog(), conformance.EffectReceipt(), conformance.OccurrenceQueue(), conformance.AcknowledgmentLedger()} {
		cases, err := fixtureCases(fsys)
		if err != nil {
			panic(err) // the files are embedded, and tests replay them
		}
		all = append(all, cases...)
	}
	return all
})

// fixtureCases returns a case for each fixture file. The error joins the errors of the files that are
// not valid.
func fixtureCases(fsys fs.FS) ([]Case, error) {
	if fsys == nil {
		return nil, errors.New("the file system of the fixtures is nil")
	}
	var cases []Case
	var wrong []error
	files := 0
	err := fs.WalkDir(fsys, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || !strings.HasSuffix(name, ".json") {
			return err
		}
		files++
		data, err := fs.ReadFile(fsys, name)
		if err != nil {
			return err
		}
		f, err := parseFixture(data)
		if err != nil {
			wrong = append(wrong, fmt.Errorf("%s is not a fixture: %w", name, err))
			return nil
		}
		cases = append(cases, Case{Group: "fixtures", Name: strings.TrimSuffix(name, ".json"), Needs: f.needs(), Run: f.replay})
		return nil
	})
	if files == 0 {
		wrong = append(wrong, errors.New("the file system has no *.json file to replay"))
	}
	return cases, errors.Join(append(wrong, err)...)
}

// needs returns the least that lets a backend replay a part of the fixture.
func (f fixture) needs() []Need {
	least := map[string]Need{
		"DurableOwner": NeedOwners, "EventLog": NeedEvents, "EffectReceipt": NeedReceipts, "OccurrenceQueue": NeedJobs, "AcknowledgmentLedger": NeedLedger,
	}[f.Kind]
	hasStep := func(s scenario) bool {
		steps, _ := s.stepsFor(needSet{NeedReceipts: true})
		return len(steps) > 0
	}
	if least == NeedReceipts && !slices.ContainsFunc(f.Scenarios, hasStep) {
		return []Need{NeedEvents, NeedReceipts}
	}
	return []Need{least}
}

// stepsFor returns the steps before the first one that the backend can't carry out, and what it lacks for that one. A backend without
// events can go on after a registration, which only steps with events depend on.
func (s scenario) stepsFor(met needSet) (steps []step, missing []Need) {
	for _, st := range s.Steps {
		if !met[NeedEvents] && strings.HasPrefix(st.Op.Type, "register_") {
			continue
		}
		if missing := met.missing(st.Op.needs()); len(missing) > 0 {
			return steps, missing
		}
		steps = append(steps, st)
	}
	return steps, nil
}

// needs returns what an operation needs, apart from the interface that its fixture is about.
func (op operation) needs() (needs []Need) {
	switch op.Type {
	case "crash_before_commit": // it is simulated with a transaction
		needs = append(needs, NeedTransactions)
	case "expire_worker", "retry_quarantined", "cancel":
		needs = append(needs, needQueueOperations)
	}
	if len(op.Events) > 0 || op.Type == "drop_namespace" {
		needs = append(needs, NeedEvents)
	}
	if op.Type == "record_effect" || (op.Receipt != nil && op.Type != "record_receipt") {
		needs = append(needs, NeedReceipts)
	}
	return needs
}

// replay runs all scenarios, each as far as the backend can. Each uses names of its own, so they share a database, unless a file uses
// names again.
func (f fixture) replay(t T, h Harness) {
	t.Helper()
	var s *session
	used := map[any]bool{}
	for _, one := range f.Scenarios {
		name := any([3]string{one.Owner, one.EventStore, one.Namespace})
		if one.Scope != nil {
			name = one.Scope.EventStore // its triggers belong to the event store
		}
		if s == nil || used[name] || one.Contract != nil { // the image of a ledger has every record
			s, used = newSession(t, h), map[any]bool{}
		}
		used[name] = true
		if one.Contract != nil {
			one.replayLedger(s)
			continue
		}
		var missing []Need
		one.Steps, missing = one.stepsFor(s.met)
		if !s.canTest(missing...) { // these are about the state after the last step
			one.Fingerprints, one.Reconciliations = nil, nil
		}
		if one.Scope != nil {
			one.replayQueue(s)
			continue
		}
		one.replay(s)
		if one.Fingerprints != nil {
			one.Fingerprints.replay(s, one.ID)
		}
		for _, r := range one.Reconciliations {
			r.replay(s, one.Owner)
		}
	}
}

// replay runs the steps. After each step it compares the result, and everything that the scenario has
// written if that should have changed.
func (s scenario) replay(on *session) {
	on.Helper()
	names := newModel(on.db.clock)
	if s.Owner != "" && s.Steps != nil {
		on.send(accepted, durable.CreateOwner{Owner: s.Owner, Mode: s.Mode, Fence: s.Fence})
	}
	before := ""
	for i, st := range s.Steps {
		what := fmt.Sprintf("scenario %s, step %d of %d, %s", s.ID, i+1, len(s.Steps), st.Op.Type)
		req := s.request(st.Op)
		if req != nil && req.(interface{ Check() error }).Check() == nil {
			names.name(req)
		}
		result := s.carryOut(on, i, req)
		if want, got := canonicalJSON(st.Expect.Result), canonicalJSON(result); want != got {
			on.Fatalf("%s: wrong result of %s:\n%s", what, describe(req), diffLines(want, got))
		}
		want := canonicalJSON(st.Expect.Image)
		if want == before && i < len(s.Steps)-1 {
			continue // the next image that differs, or the last one, shows whether this step has written something
		}
		if got := canonicalJSON(s.image(on, names)); want != got {
			on.Fatalf("%s: the store holds something else:\n%s", what, diffLines(want, got))
		}
		before = want
	}
}

func (s scenario) carryOut(on *session, i int, req any) object {
	on.Helper()
	op := s.Steps[i].Op.Type
	result := object{"outcome": "recovered"}
	switch op {
	case "crash_before_commit":
		result = object{"outcome": "aborted"}
		if s.Owner != "" {
			result["ack"] = "withhold"
		}
		err := on.store.backend.(store.Transactor).Atomically(on.Context(), func(ctx context.Context, tx store.Backend) error {
			_ = ask(ctx, handleOf(tx), req) // whatever it says: it is lost
			return errBody
		})
		if !errors.Is(err, errBody) {
			on.Fatalf("Atomically must return the error of its body, got %v", err)
		}
	case "crash_recover":
		if i > 0 && s.Steps[i-1].Op.Type == "crash_before_commit" {
			return result // it has opened the store again
		}
	default:
		a := ask(on.Context(), on.store, req)
		if a.err == nil && !a.settlement.Settled() {
			return object{"outcome": "not settled"}
		}
		return resultObject(op, req, a)
	}
	if err := on.db.close(); err != nil {
		on.Errorf("close: %v", err)
	}
	on.store = on.db.handle()
	return result
}

// image reads everything that the scenario has written.
func (s scenario) image(on *session, names *model) object {
	on.Helper()
	ctx := on.Context()
	if s.Owner != "" {
		img, err := durable.Recover(ctx, on.store, s.Owner)
		if err != nil {
			on.Fatalf("recover %q: %v", s.Owner, err)
		}
		return ownerObject(img)
	}
	ns := countersign.Namespace{EventStore: s.EventStore, Name: s.Namespace}
	sequences := object{}
	for q := range names.events {
		if !on.has.Events {
			break
		}
		page, err := on.store.ReadEvents(ctx, eventlog.ReadEvents{Sequence: q, Limit: eventlog.MaxPageLimit})
		if err != nil {
			on.Fatalf("read events: %v", err)
		}
		if len(page.Events) > 0 {
			sequences[q.Name] = list(page.Events, eventObject)
		}
	}
	img := object{"sequences": []any{}}
	for _, name := range slices.Sorted(maps.Keys(sequences)) {
		img["sequences"] = append(img["sequences"].([]any), object{"name": name, "events": sequences[name]})
	}
	var ids []string
	for key := range names.receipts {
		ids = append(ids, key.Occurrence)
	}
	if ids != nil {
		all, err := on.store.ListReceipts(ctx, receipt.ListReceipts{Namespace: ns, Occurrences: ids})
		if err != nil {
			on.Fatalf("list receipts: %v", err)
		}
		img["receipts"] = list(all, receiptObject)
	}
	return img
}
