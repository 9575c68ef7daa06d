package proof_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func TestReconcile(t *testing.T) {
	entry := func(id, value string) proof.Entry { return proof.Entry{EntityID: id, Value: value} }
	// Through 1: a=1. Through 2: the same, since 2 says nothing. Through 3:
	// a=1 b=2. Through 4: b=2.
	all := steps(1, create("a", "1"), nil, create("b", "2"), retract("a"))
	atTwo := checkpoint(2, 1, entry("a", "1"))
	for _, c := range []struct {
		name     string
		base     proof.Checkpoint
		suffix   []proof.Step
		observed proof.Checkpoint
		lag      uint64
		drift    bool
		health   proof.Health
		at       proof.AtOwnThrough
	}{
		{"equal", proof.Checkpoint{}, all, checkpoint(4, 3, entry("b", "2")), 0, false, proof.Healthy, proof.AtOwnMatches},
		{"equal, from a base", atTwo, all[2:], checkpoint(4, 3, entry("b", "2")), 0, false, proof.Healthy, proof.AtOwnMatches},
		{"another value", proof.Checkpoint{}, all, checkpoint(4, 3, entry("b", "3")), 0, true, proof.Drifted, proof.AtOwnDiffers},
		{"another version", proof.Checkpoint{}, all, checkpoint(4, 4, entry("b", "2")), 0, true, proof.Drifted, proof.AtOwnDiffers},
		{"an entity too many", proof.Checkpoint{}, all, checkpoint(4, 3, entry("a", "1"), entry("b", "2")), 0, true, proof.Drifted, proof.AtOwnDiffers},
		{"more entities than facts", proof.Checkpoint{}, all, checkpoint(4, 0, entry("a", "1")), 0, true, proof.Drifted, proof.AtOwnDiffers},
		{"missing", proof.Checkpoint{}, all, checkpoint(4, 3), 0, true, proof.Drifted, proof.AtOwnDiffers},
		{"behind", proof.Checkpoint{}, all, checkpoint(3, 2, entry("a", "1"), entry("b", "2")), 1, true, proof.Lagging, proof.AtOwnMatches},
		{"behind and different", proof.Checkpoint{}, all, checkpoint(3, 2, entry("a", "1")), 1, true, proof.Lagging, proof.AtOwnDiffers},
		{"behind by a position without a fact", proof.Checkpoint{}, all[:2], checkpoint(1, 1, entry("a", "1")), 1, false, proof.Lagging, proof.AtOwnMatches},
		{"behind, and as it should be only later", proof.Checkpoint{}, all, checkpoint(3, 3, entry("b", "2")), 1, false, proof.Lagging, proof.AtOwnDiffers},
		{"at the base", atTwo, all[2:], atTwo, 2, true, proof.Lagging, proof.AtOwnMatches},
		{"before the base", atTwo, all[2:], checkpoint(1, 1, entry("a", "1")), 3, true, proof.Lagging, proof.AtOwnUnknown},
		{"never begun", proof.Checkpoint{}, all, proof.Checkpoint{}, 4, true, proof.Lagging, proof.AtOwnMatches},
		{"past the frontier", proof.Checkpoint{}, all, checkpoint(5, 3, entry("b", "2")), 0, true, proof.Drifted, proof.AtOwnUnknown},
		{"past the frontier of an empty history", proof.Checkpoint{}, nil, checkpoint(1, 0), 0, true, proof.Drifted, proof.AtOwnUnknown},
		{"an empty history", proof.Checkpoint{}, nil, proof.Checkpoint{}, 0, false, proof.Healthy, proof.AtOwnMatches},
		{"retracted to an empty list", proof.Checkpoint{}, steps(1, create("a", "1"), retract("a")), checkpoint(2, 2), 0, false, proof.Healthy, proof.AtOwnMatches},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, err := proof.Reconcile("order-42", c.base, c.suffix, c.observed)
			if err != nil {
				t.Fatal(err)
			}
			rebuilt, err := proof.Project(c.base, c.suffix)
			if err != nil {
				t.Fatal(err)
			}
			want := proof.Report{
				Owner: "order-42", Frontier: rebuilt.Through, Lag: c.lag, Drift: c.drift, Health: c.health, AtOwnThrough: c.at,
				TransitionAuthority: "durable_owner",
				RepairEffectID:      fmt.Sprintf("reconcile/order-42/%d", rebuilt.Through),
				Rebuilt:             rebuilt,
			}
			if c.at != proof.AtOwnDiffers && got.FirstDifference != nil {
				t.Errorf("nothing differs but %+v", got.FirstDifference)
			}
			got.FirstDifference = nil
			if !reflect.DeepEqual(got, want) {
				t.Errorf("got      %+v\nexpected %+v", got, want)
			}
		})
	}
}

func TestReportNamesTheFirstDifference(t *testing.T) {
	entry := func(id, value string) proof.Entry { return proof.Entry{EntityID: id, Value: value} }
	history := steps(1, create("a", "1"), create("c", "2"))
	for want, observed := range map[string]proof.Checkpoint{
		`"entity_id":"a","correct":"1","observed":null`: checkpoint(2, 2, entry("c", "2")),
		`"entity_id":"b","correct":null,"observed":"x"`: checkpoint(2, 2, entry("a", "1"), entry("b", "x")),
		`"entity_id":"c","correct":"2","observed":"3"`:  checkpoint(2, 2, entry("a", "1"), entry("c", "3")),
		`"entity_id":"d","correct":null,"observed":""`:  checkpoint(2, 2, entry("a", "1"), entry("c", "2"), entry("d", "")),
	} {
		report, err := proof.Reconcile("o", proof.Checkpoint{}, history, observed)
		if err != nil {
			t.Fatal(err)
		}
		text, err := json.Marshal(report)
		if err != nil || !strings.Contains(string(text), want) {
			t.Errorf("%s has no %s; %v", text, want, err)
		}
	}
}

func TestReconcileRefuses(t *testing.T) {
	var corrupt *proof.CorruptCheckpointError
	var projection *proof.ProjectionError
	bad := checkpoint(1, 2)
	unsorted := checkpoint(2, 2, proof.Entry{EntityID: "b"}, proof.Entry{EntityID: "a"})
	for _, c := range []struct {
		name     string
		owner    string
		base     proof.Checkpoint
		suffix   []proof.Step
		observed proof.Checkpoint
		is       func(error) bool
	}{
		{"no owner", "", proof.Checkpoint{}, nil, proof.Checkpoint{}, func(err error) bool { return errors.Is(err, countersign.ErrMalformed) }},
		{"a base with more facts than positions", "o", bad, nil, proof.Checkpoint{}, func(err error) bool { return errors.As(err, &corrupt) }},
		{"a base out of order", "o", unsorted, nil, proof.Checkpoint{}, func(err error) bool { return errors.As(err, &corrupt) }},
		{"an observed one with more facts than positions", "o", proof.Checkpoint{}, nil, bad, func(err error) bool { return errors.As(err, &corrupt) }},
		{"an observed one past the last position", "o", proof.Checkpoint{}, nil, checkpoint(1<<63, 0), func(err error) bool { return errors.As(err, &corrupt) }},
		{"a gap", "o", proof.Checkpoint{}, steps(2, nil), proof.Checkpoint{}, func(err error) bool { return errors.As(err, &projection) && projection.Position == 2 }},
		{"a fact that does not fit", "o", proof.Checkpoint{}, steps(1, nil, amend("a", "1")), proof.Checkpoint{}, func(err error) bool { return errors.As(err, &projection) && projection.Position == 2 }},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, err := proof.Reconcile(c.owner, c.base, c.suffix, c.observed)
			if err == nil || !c.is(err) || !errors.Is(err, countersign.ErrRefused) {
				t.Errorf("got %v", err)
			}
			if !reflect.DeepEqual(got, proof.Report{}) {
				t.Errorf("there is a report: %+v", got)
			}
		})
	}
}

func TestReconcileFromAnyBaseReportsTheSame(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		all := drawSteps.Draw(t, "steps")
		seen := rapid.IntRange(0, len(all)).Draw(t, "observed through")
		observed, err := proof.Project(proof.Checkpoint{}, all[:seen])
		if err != nil {
			t.Fatal(err)
		}
		differs := len(observed.Entries) > 0 && rapid.Bool().Draw(t, "differs")
		if differs {
			observed.Entries[0].Value += "x"
		}
		whole, err := proof.Reconcile("o", proof.Checkpoint{}, all, observed)
		if err != nil {
			t.Fatal(err)
		}
		if whole.Lag != uint64(len(all)-seen) || (whole.Health == proof.Lagging) != (seen < len(all)) ||
			(whole.AtOwnThrough == proof.AtOwnDiffers) != differs {
			t.Fatalf("observed through %d, differs %v: %+v", seen, differs, whole)
		}
		cut := rapid.IntRange(0, len(all)).Draw(t, "base")
		base, err := proof.Project(proof.Checkpoint{}, all[:cut])
		if err != nil {
			t.Fatal(err)
		}
		resumed, err := proof.Reconcile("o", base, all[cut:], observed)
		if err != nil {
			t.Fatal(err)
		}
		if cut > seen {
			whole.AtOwnThrough, whole.FirstDifference = proof.AtOwnUnknown, nil
		}
		if !reflect.DeepEqual(resumed, whole) {
			t.Fatalf("from %d: got %+v, expected %+v", cut, resumed, whole)
		}
	})
}

// readFact reads events as "create a 1", "amend a 2", "retract a" or "".
func readFact(r durable.Record) (*proof.Fact, error) {
	words := strings.Fields(string(r.Payload.Bytes))
	switch len(words) {
	case 0:
		return nil, nil
	case 2:
		return &proof.Fact{Type: proof.FactType(words[0]), EntityID: words[1]}, nil
	case 3:
		return &proof.Fact{Type: proof.FactType(words[0]), EntityID: words[1], Value: words[2]}, nil
	}
	return nil, fmt.Errorf("%d words", len(words))
}

// observe returns a fixed observed projection.
func observe(c proof.Checkpoint) func(context.Context) (proof.Checkpoint, error) {
	return func(context.Context) (proof.Checkpoint, error) { return c, nil }
}

// written is a store that holds one owner in history mode with the events.
func written(t *testing.T, owner string, events ...string) *memory.Store {
	t.Helper()
	s := memory.Open(memory.NewMedium())
	if _, err := s.CreateOwner(t.Context(), durable.CreateOwner{Owner: owner, Mode: durable.EventHistory}); err != nil {
		t.Fatal(err)
	}
	for i, e := range events {
		appendEvent(t, s, owner, uint64(i), e)
	}
	return s
}

func appendEvent(t *testing.T, s durable.Store, owner string, position uint64, event string) {
	t.Helper()
	_, err := s.CommitOwner(t.Context(), durable.Commit{
		Owner: owner, ExpectedPosition: position, Inbox: durable.Inbox{ID: fmt.Sprint("message-", position)},
		State: durable.Append(v1(event)),
	})
	if err != nil {
		t.Fatal(err)
	}
}

// watched counts what is read, and lets a test act before a page is read.
type watched struct {
	durable.Store
	pages      int
	beforePage func(page int) error
	largest    int
}

func (w *watched) ReadHistory(ctx context.Context, req durable.ReadHistory) ([]durable.Record, error) {
	w.pages++
	if w.beforePage != nil {
		if err := w.beforePage(w.pages); err != nil {
			return nil, err
		}
	}
	page, err := w.Store.ReadHistory(ctx, req)
	w.largest = max(w.largest, len(page))
	return page, err
}

func TestReconcileOwnerReadsInPages(t *testing.T) {
	const events = 2*durable.DefaultPageLimit + 1
	facts := make([]string, events)
	facts[0] = "create a 1"
	for i := 1; i < events; i++ {
		facts[i] = fmt.Sprintf("amend a %d", i+1)
	}
	w := &watched{Store: written(t, "order-42", facts...)}
	want := checkpoint(events, events, proof.Entry{EntityID: "a", Value: fmt.Sprint(events)})
	got, err := proof.ReconcileOwner(t.Context(), w, "order-42", readFact, observe(want))
	if err != nil {
		t.Fatal(err)
	}
	if got.Health != proof.Healthy || got.Frontier != events || !got.Rebuilt.Equal(want) {
		t.Errorf("got %+v", got)
	}
	if w.pages != 3 || w.largest != durable.DefaultPageLimit {
		t.Errorf("%d pages of up to %d records", w.pages, w.largest)
	}
}

func TestReconcileOwnerSeesOneState(t *testing.T) {
	s := written(t, "order-42", "create a 1", "")
	w := &watched{Store: s}
	// A commit between the head and the history is not part of the report.
	w.beforePage = func(page int) error {
		if page == 1 {
			appendEvent(t, s, "order-42", 3, "retract a")
		}
		return nil
	}
	// A commit after the observed projection was read is lag, not a claim past
	// the frontier.
	observed := func(context.Context) (proof.Checkpoint, error) {
		appendEvent(t, s, "order-42", 2, "amend a 2")
		return checkpoint(2, 1, proof.Entry{EntityID: "a", Value: "1"}), nil
	}
	got, err := proof.ReconcileOwner(t.Context(), w, "order-42", readFact, observed)
	if err != nil {
		t.Fatal(err)
	}
	if got.Frontier != 3 || got.Lag != 1 || got.Health != proof.Lagging || got.AtOwnThrough != proof.AtOwnMatches ||
		!got.Rebuilt.Equal(checkpoint(3, 2, proof.Entry{EntityID: "a", Value: "2"})) {
		t.Errorf("got %+v", got)
	}
}

func TestReconcileOwnerEqualsReconcile(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		all := drawSteps.Draw(rt, "steps")
		events := make([]string, len(all))
		for i, s := range all {
			if s.Fact != nil {
				if s.Fact.Type != proof.Retract {
					s.Fact.Value += "x" // words are not empty
				}
				events[i] = strings.TrimSpace(fmt.Sprintf("%s %s %s", s.Fact.Type, s.Fact.EntityID, s.Fact.Value))
			}
		}
		observed := checkpoint(rapid.Uint64Range(0, 25).Draw(rt, "through"), 0)
		want, err := proof.Reconcile("o", proof.Checkpoint{}, all, observed)
		if err != nil {
			rt.Fatal(err)
		}
		s := written(t, "o", events...)
		before, err := durable.Recover(t.Context(), s, "o")
		if err != nil {
			rt.Fatal(err)
		}
		got, err := proof.ReconcileOwner(t.Context(), s, "o", readFact, observe(observed))
		if err != nil {
			rt.Fatal(err)
		}
		if !reflect.DeepEqual(got, want) {
			rt.Fatalf("got %+v, expected %+v", got, want)
		}
		after, err := durable.Recover(t.Context(), s, "o")
		if err != nil || !reflect.DeepEqual(after, before) {
			rt.Fatalf("the owner was changed: %+v, %v", after, err)
		}
	})
}

func TestReconcileOwnerRefuses(t *testing.T) {
	ctx := t.Context()
	lost := errors.New("the projection is lost")
	medium := memory.NewMedium()
	s := memory.Open(medium)
	planted := func(owner string, mode durable.Mode, position uint64, records ...durable.Record) {
		require.NoError(t, medium.Plant(durable.Image{Head: durable.Head{Owner: owner, Mode: mode, Position: position}, History: records}))
	}
	planted("snapshot", durable.Snapshot, 0)
	planted("short", durable.EventHistory, 3, history(v1(""), v1(""))...)
	planted("gap", durable.EventHistory, 3, durable.Record{Position: 1, Payload: v1("")}, durable.Record{Position: 3, Payload: v1("")})
	planted("misfit", durable.EventHistory, 2, history(v1("create a 1"), v1("create a 2"))...)
	planted("unreadable", durable.EventHistory, 1, history(v1("not a fact at all"))...)
	planted("good", durable.EventHistory, 1, history(v1(""))...)

	var noHistory *proof.NoHistoryError
	var corruptImage *durable.CorruptImageError
	var corruptCheckpoint *proof.CorruptCheckpointError
	var projection *proof.ProjectionError
	var unknown *durable.UnknownOwnerError
	refused := func(err error) bool { return errors.Is(err, countersign.ErrRefused) }
	for _, c := range []struct {
		owner    string
		observed func(context.Context) (proof.Checkpoint, error)
		is       func(error) bool
	}{
		{"", observe(proof.Checkpoint{}), func(err error) bool { return errors.Is(err, countersign.ErrMalformed) }},
		{"nobody", observe(proof.Checkpoint{}), func(err error) bool { return errors.As(err, &unknown) }},
		{"snapshot", observe(proof.Checkpoint{}), func(err error) bool {
			return errors.As(err, &noHistory) && noHistory.Mode == durable.Snapshot && refused(err)
		}},
		{"short", observe(proof.Checkpoint{}), func(err error) bool {
			return errors.As(err, &corruptImage) && corruptImage.Reason == durable.HistoryNotContiguous
		}},
		{"gap", observe(proof.Checkpoint{}), func(err error) bool {
			return errors.As(err, &corruptImage) && corruptImage.Reason == durable.HistoryNotContiguous
		}},
		{"misfit", observe(proof.Checkpoint{}), func(err error) bool { return errors.As(err, &projection) && projection.Position == 2 }},
		{"unreadable", observe(proof.Checkpoint{}), func(err error) bool { return strings.HasSuffix(err.Error(), "position 1: 5 words") }},
		{"good", observe(checkpoint(1, 2)), func(err error) bool { return errors.As(err, &corruptCheckpoint) }},
		{"good", func(context.Context) (proof.Checkpoint, error) { return proof.Checkpoint{}, lost }, func(err error) bool { return errors.Is(err, lost) }},
	} {
		got, err := proof.ReconcileOwner(ctx, s, c.owner, readFact, c.observed)
		if err == nil || !c.is(err) {
			t.Errorf("%q: got %v", c.owner, err)
		}
		if !reflect.DeepEqual(got, proof.Report{}) {
			t.Errorf("%q: there is a report: %+v", c.owner, got)
		}
	}

	w := &watched{Store: s, beforePage: func(int) error { return lost }}
	if _, err := proof.ReconcileOwner(ctx, w, "good", readFact, observe(proof.Checkpoint{})); !errors.Is(err, lost) {
		t.Errorf("with a page that can't be read: got %v", err)
	}

	ended, cancel := context.WithCancel(ctx)
	cancel()
	if _, err := proof.ReconcileOwner(ended, s, "good", readFact, observe(proof.Checkpoint{})); !errors.Is(err, context.Canceled) {
		t.Errorf("with a context that ended: got %v", err)
	}
}

func TestRepairIntentHasTheReportsIDAndItsOwnPayload(t *testing.T) {
	s := written(t, "order-42", "create a 1")
	report, err := proof.ReconcileOwner(t.Context(), s, "order-42", readFact, observe(checkpoint(1, 1)))
	if err != nil {
		t.Fatal(err)
	}
	payload := v1("rebuild the projection")
	intent := proof.RepairIntent(report, payload)
	payload.Bytes[0] = 'R'
	if intent.ID != "reconcile/order-42/1" || string(intent.Payload.Bytes) != "rebuild the projection" {
		t.Fatalf("got %+v", intent)
	}
}

func TestZeroReportSchedulesNothing(t *testing.T) {
	c := durable.Commit{
		Owner: "order-42", Inbox: durable.Inbox{ID: "pass-1"}, State: durable.Append(v1("")),
		Effects: []durable.Intent{proof.RepairIntent(proof.Report{}, v1(""))},
	}
	if err := c.Check(); !errors.Is(err, countersign.ErrMalformed) {
		t.Errorf("got %v", err)
	}
}

func TestRepairEffectIDOfAnyOwnerIsAnIdentity(t *testing.T) {
	owner := strings.Repeat("o", durable.MaxOwnerBytes)
	if err := durable.CheckOwner(owner); err != nil {
		t.Fatal(err)
	}
	id := proof.RepairEffectID(owner, countersign.MaxInteger)
	if want := "reconcile/" + owner + "/9223372036854775807"; id != want {
		t.Errorf("got %q, expected %q", id, want)
	}
	if err := countersign.CheckIdentity("effect id", id); err != nil {
		t.Error(err)
	}
}
