package proof_test

import (
	"errors"
	"reflect"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable/proof"
	"pgregory.net/rapid"
)

func create(id, value string) *proof.Fact {
	return &proof.Fact{Type: proof.Create, EntityID: id, Value: value}
}

func amend(id, value string) *proof.Fact {
	return &proof.Fact{Type: proof.Amend, EntityID: id, Value: value}
}

func retract(id string) *proof.Fact {
	return &proof.Fact{Type: proof.Retract, EntityID: id}
}

// steps puts facts at the positions from first; nil is a position without one.
func steps(first uint64, facts ...*proof.Fact) []proof.Step {
	steps := make([]proof.Step, len(facts))
	for i, f := range facts {
		steps[i] = proof.Step{Position: first + uint64(i), Fact: f}
	}
	return steps
}

func checkpoint(through, version uint64, entries ...proof.Entry) proof.Checkpoint {
	return proof.Checkpoint{Through: through, ProjectionVersion: version, Entries: entries}
}

func TestProject(t *testing.T) {
	a, b := proof.Entry{EntityID: "a", Value: "1"}, proof.Entry{EntityID: "b", Value: "2"}
	for _, c := range []struct {
		name   string
		from   proof.Checkpoint
		suffix []proof.Step
		want   proof.Checkpoint
	}{
		{"nothing", proof.Checkpoint{}, nil, checkpoint(0, 0)},
		{"entries are sorted", proof.Checkpoint{}, steps(1, create("b", "2"), create("a", "1")), checkpoint(2, 2, a, b)},
		{"amend replaces the value", proof.Checkpoint{}, steps(1, create("a", "0"), amend("a", "1")), checkpoint(2, 2, a)},
		{"retract leaves the others", proof.Checkpoint{}, steps(1, create("a", "1"), create("b", "2"), retract("b")), checkpoint(3, 3, a)},
		{"retract of the last one", proof.Checkpoint{}, steps(1, create("a", "1"), retract("a")), checkpoint(2, 2)},
		{"create after retract", proof.Checkpoint{}, steps(1, create("a", "0"), retract("a"), create("a", "1")), checkpoint(3, 3, a)},
		{"a position without a fact", proof.Checkpoint{}, steps(1, nil, create("a", "1"), nil), checkpoint(3, 1, a)},
		{"an empty value", proof.Checkpoint{}, steps(1, create("a", "")), checkpoint(1, 1, proof.Entry{EntityID: "a"})},
		{"resumed", checkpoint(7, 3, a), steps(8, create("b", "2")), checkpoint(8, 4, a, b)},
		{"resumed without a suffix", checkpoint(7, 3, a), nil, checkpoint(7, 3, a)},
		{"up to the last position", checkpoint(countersign.MaxInteger-1, 1, a), steps(countersign.MaxInteger, nil), checkpoint(countersign.MaxInteger, 1, a)},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, err := proof.Project(c.from, c.suffix)
			if err != nil {
				t.Fatal(err)
			}
			if !got.Equal(c.want) {
				t.Errorf("got %+v, expected %+v", got, c.want)
			}
			if got.Entries == nil {
				t.Error("an empty projection has no list")
			}
		})
	}
}

func TestProjectRefuses(t *testing.T) {
	from := checkpoint(3, 2, proof.Entry{EntityID: "a", Value: "1"})
	for _, c := range []struct {
		name     string
		from     proof.Checkpoint
		suffix   []proof.Step
		position uint64
		reason   proof.ProjectionReason
	}{
		{"a gap", from, steps(5, nil), 5, proof.StepGap},
		{"a gap later on", from, append(steps(4, nil), steps(6, nil)...), 6, proof.StepGap},
		{"a repeat", from, steps(3, nil), 3, proof.StepRepeat},
		{"a repeat later on", from, append(steps(4, nil), steps(4, nil)...), 4, proof.StepRepeat},
		{"out of order", from, append(steps(5, nil), steps(4, nil)...), 5, proof.StepGap},
		{"position 0", proof.Checkpoint{}, steps(0, nil), 0, proof.StepRepeat},
		{"past the last position", checkpoint(countersign.MaxInteger, 0), steps(countersign.MaxInteger+1, nil), countersign.MaxInteger + 1, proof.StepInteger},
		{"the greatest number", proof.Checkpoint{}, steps(1<<64-1, nil), 1<<64 - 1, proof.StepInteger},
		{"create of what exists", from, steps(4, create("a", "2")), 4, proof.EntityExists},
		{"amend of what is missing", from, steps(4, amend("b", "2")), 4, proof.EntityMissing},
		{"retract of what is missing", from, steps(4, retract("b")), 4, proof.EntityMissing},
		{"retract twice", from, steps(4, retract("a"), retract("a")), 5, proof.EntityMissing},
		{"an entity without a name", from, steps(4, create("", "2")), 4, proof.FactMalformed},
		{"a retract with a value", from, steps(4, &proof.Fact{Type: proof.Retract, EntityID: "a", Value: "1"}), 4, proof.FactMalformed},
		{"an unknown type", from, steps(4, &proof.Fact{Type: "replace", EntityID: "a"}), 4, proof.FactMalformed},
		{"no type", from, steps(4, &proof.Fact{EntityID: "a"}), 4, proof.FactMalformed},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, err := proof.Project(c.from, c.suffix)
			var e *proof.ProjectionError
			if !errors.As(err, &e) || e.Position != c.position || e.Reason != c.reason || !errors.Is(err, countersign.ErrRefused) {
				t.Errorf("got %v, expected %s at %d", err, c.reason, c.position)
			}
			if !reflect.DeepEqual(got, proof.Checkpoint{}) {
				t.Errorf("something was projected: %+v", got)
			}
		})
	}
}

func TestCheckpointValidate(t *testing.T) {
	a, b := proof.Entry{EntityID: "a", Value: "1"}, proof.Entry{EntityID: "b", Value: "2"}
	for _, c := range []struct {
		name   string
		c      proof.Checkpoint
		reason proof.CheckpointReason
	}{
		{"the beginning", proof.Checkpoint{}, ""},
		{"as many facts as positions", checkpoint(2, 2, a, b), ""},
		{"positions without facts", checkpoint(9, 0), ""},
		{"all retracted", checkpoint(4, 4), ""},
		{"the last position", checkpoint(countersign.MaxInteger, countersign.MaxInteger, a), ""},
		{"past the last position", checkpoint(countersign.MaxInteger+1, 0), proof.CheckpointInteger},
		{"more facts than positions", checkpoint(1, 2, a, b), proof.VersionPastThrough},
		{"facts at position 0", checkpoint(0, 1), proof.VersionPastThrough},
		{"entries at position 0", checkpoint(0, 0, a), proof.EntriesPastVersion},
		{"more entries than facts", checkpoint(3, 1, a, b), proof.EntriesPastVersion},
		{"unsorted", checkpoint(3, 3, b, a), proof.EntryOrder},
		{"an entity twice", checkpoint(3, 3, a, a), proof.EntryOrder},
		{"an entity without a name", checkpoint(3, 3, proof.Entry{Value: "1"}), proof.EntryWithoutName},
	} {
		t.Run(c.name, func(t *testing.T) {
			err := c.c.Validate()
			_, projectErr := proof.Project(c.c, nil)
			if c.reason == "" {
				if err != nil || projectErr != nil {
					t.Errorf("refused: %v, %v", err, projectErr)
				}
				return
			}
			for _, err := range []error{err, projectErr} {
				var e *proof.CorruptCheckpointError
				if !errors.As(err, &e) || e.Reason != c.reason || e.Through != c.c.Through || !errors.Is(err, countersign.ErrRefused) {
					t.Errorf("got %v, expected %s", err, c.reason)
				}
			}
		})
	}
}

func TestProjectSharesNoMemory(t *testing.T) {
	from := checkpoint(1, 1, proof.Entry{EntityID: "a", Value: "1"})
	suffix := steps(2, amend("a", "2"))
	got, err := proof.Project(from, suffix)
	if err != nil {
		t.Fatal(err)
	}
	suffix[0].Fact.Value = "changed"
	if from.Entries[0].Value != "1" || got.Entries[0].Value != "2" {
		t.Errorf("before %+v, after %+v", from, got)
	}
}

// drawSteps draws steps that follow each other from position 1 and fit.
var drawSteps = rapid.Custom(func(t *rapid.T) []proof.Step {
	exists := map[string]bool{}
	facts := make([]*proof.Fact, rapid.IntRange(0, 20).Draw(t, "length"))
	for i := range facts {
		if rapid.IntRange(0, 4).Draw(t, "none") == 0 {
			continue
		}
		id := rapid.SampledFrom([]string{"a", "b", "c", "é"}).Draw(t, "entity")
		value := rapid.SampledFrom([]string{"", "1", "2"}).Draw(t, "value")
		switch {
		case !exists[id]:
			facts[i] = create(id, value)
			exists[id] = true
		case rapid.Bool().Draw(t, "retract"):
			facts[i] = retract(id)
			delete(exists, id)
		default:
			facts[i] = amend(id, value)
		}
	}
	return steps(1, facts...)
})

// fold is the contract of a projection in its plainest form: a list that is
// searched from its beginning. It returns false when the step is refused.
func fold(c proof.Checkpoint, s proof.Step) (proof.Checkpoint, bool) {
	if s.Position != c.Through+1 {
		return c, false
	}
	next := proof.Checkpoint{Through: s.Position, ProjectionVersion: c.ProjectionVersion}
	if s.Fact == nil {
		next.Entries = c.Entries
		return next, true
	}
	next.ProjectionVersion++
	found := false
	for _, e := range c.Entries {
		switch {
		case e.EntityID != s.Fact.EntityID:
			next.Entries = append(next.Entries, e)
			continue
		case s.Fact.Type == proof.Create:
			return c, false
		case s.Fact.Type == proof.Amend:
			next.Entries = append(next.Entries, proof.Entry{EntityID: e.EntityID, Value: s.Fact.Value})
		}
		found = true
	}
	if s.Fact.Type != proof.Create {
		if !found {
			return c, false
		}
		return next, true
	}
	added := proof.Entry{EntityID: s.Fact.EntityID, Value: s.Fact.Value}
	for i, e := range next.Entries {
		if e.EntityID > added.EntityID {
			next.Entries = append(next.Entries[:i:i], append([]proof.Entry{added}, next.Entries[i:]...)...)
			return next, true
		}
	}
	next.Entries = append(next.Entries, added)
	return next, true
}

func TestProjectFollowsThePlainFold(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var want proof.Checkpoint
		for range rapid.IntRange(0, 30).Draw(t, "length") {
			s := proof.Step{Position: want.Through + uint64(rapid.SampledFrom([]int{1, 1, 1, 1, 1, 0, 2}).Draw(t, "ahead"))}
			if kind := rapid.SampledFrom([]proof.FactType{"", proof.Create, proof.Create, proof.Amend, proof.Retract}).Draw(t, "type"); kind != "" {
				s.Fact = &proof.Fact{Type: kind, EntityID: rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "entity")}
				if kind != proof.Retract {
					s.Fact.Value = rapid.SampledFrom([]string{"", "1", "2"}).Draw(t, "value")
				}
			}
			got, err := proof.Project(want, []proof.Step{s})
			var fits bool
			if want, fits = fold(want, s); (err == nil) != fits {
				t.Fatalf("%+v %+v: %v, expected to fit: %v", s, s.Fact, err, fits)
			}
			if fits && !got.Equal(want) {
				t.Fatalf("after %+v: got %+v, expected %+v", s, got, want)
			}
			if err := got.Validate(); err != nil {
				t.Fatal(err)
			}
		}
	})
}
