// Package recipe runs a snippet of the manual under the conditions of production, and checks the books of the other
// systems, such as a bank's.
//
// A [Recipe] deploys the code that a page quotes, and tells a story in steps. Each [Condition] plays that story several
// times on new databases, and the books must be the same after each run. In every run, each message and each job is
// delivered twice. The clock is the test's, and no runner works in the background, so a month passes at once.
//
// The recipes are the tests named TestRecipe…, in the packages that have their snippets.
package recipe

import (
	"context"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/stretchr/testify/assert"
)

// Day is a unit for [Step].At.
const Day = 24 * time.Hour

// Start is the time at which each story begins.
var Start = time.Date(2030, time.January, 1, 12, 0, 0, 0, time.UTC)

// A Recipe is a snippet with a story, and the books that the story must leave.
type Recipe struct {
	Tables         string            // creates the snippet's tables; a recipe with tables skips MongoDB
	PostgresTables string            // replaces Tables if Postgres needs other SQL
	Scope          countersign.Scope // of the service; zero is the default

	Deploy func(*Process) error // sets up a process that starts; can be nil
	Old    func(*Process) error // is Deploy of the previous version; nil skips [Rollout]
	Steps  []Step

	// KeysExpire says that no sender repeats a message after the retention period, as with HTTP requests.
	KeysExpire bool

	// CancelledKinds are the kinds of jobs and flows that a message can cancel, or whose schedule it can end. After a
	// restore, they are paused until the lost messages are handled.
	CancelledKinds []string

	// EndedSchedules has the id of each schedule that the story ends, with the [Step].At of its end. After a restore,
	// the operator cancels the jobs of its later ticks.
	EndedSchedules map[string]time.Duration

	// KeepsPublisher is an operator's mistake: after a restore, the relay runs before the lost messages are handled.
	KeepsPublisher bool

	Rows string                           // a query whose one column is added to the books at the end
	Read func(*Process) ([]string, error) // the same for state that is in no table
	Want []string                         // the entries of the books, in any order
}

// A Step is a moment of the story: its messages arrive, and then the processes do all work that is due. No worker runs
// between two steps, so a deadline can pass unseen.
type Step struct {
	At       time.Duration // since [Start]; leave three hours between steps, for retries and restores
	Messages []Message     // their order must not matter
}

// At returns a step.
func At(sinceStart time.Duration, messages ...Message) Step { return Step{sinceStart, messages} }

// A Message hands a message or a request to the snippet. It returns an error if the sender has to try again. sentAt is
// the same in each delivery.
type Message func(ctx context.Context, p *Process, sentAt time.Time) error

// Check fails the test unless the books are right under every condition that applies. Only make thorough has
// [MongoRace] among them.
func (r Recipe) Check(t *testing.T) {
	t.Helper()
	conditions := []Condition{Failures, Restores, Retention, PostgresRace}
	if r.Tables == "" && tier.IsThorough() {
		conditions = append(conditions, MongoRace)
	}
	if r.Old != nil {
		conditions = append(conditions, Rollout)
	}
	for _, c := range conditions {
		r.Expect(t, c)
	}
}

// Expect fails the test unless the runs of one condition, taken together, have exactly these differences from Want:
// "extra: " or "missing: ", followed by an entry. It pins a wrong form of a recipe, or a limit that its page names.
//
// Only make thorough makes all runs. CI ends when it has found the differences, and takes a sample if there are none.
func (r Recipe) Expect(t *testing.T, c Condition, differences ...string) {
	t.Helper()
	t.Run(c.name, func(t *testing.T) {
		tr := &trial{Recipe: r, t: t, expected: differences, differences: map[string]string{}}
		c.play(tr)
		t.Logf("%d runs", tr.runs)
		found := slices.Sorted(maps.Keys(tr.differences))
		for _, difference := range found {
			t.Logf("%s (%s)", difference, tr.differences[difference])
		}
		assert.ElementsMatch(t, differences, found)
	})
}

// A trial collects the runs of a recipe under one condition.
type trial struct {
	Recipe
	t           *testing.T
	expected    []string // the differences
	runs        int
	candidates  int               // the runs about which skipsRun was asked
	hasEffects  bool              // a run has written to the books of the other systems
	emptyFile   []byte            // a SQLite database with all tables, so that no run has to migrate
	differences map[string]string // each with the name of the first run that had it
}

// sampleInterval is the distance between the runs of a sample. It is odd, because runs vary their options in pairs.
const sampleInterval = 3

// skipsRun reports whether a sample leaves out the next run.
func (tr *trial) skipsRun() bool {
	tr.candidates++
	return !tier.IsThorough() && len(tr.expected) == 0 && tr.candidates%sampleInterval != 1
}

// hasFoundAll reports whether CI needs no further run, because it expects differences and has found them.
func (tr *trial) hasFoundAll() bool {
	isMissing := func(difference string) bool { return tr.differences[difference] == "" }
	return !tier.IsThorough() && len(tr.expected) > 0 && !slices.ContainsFunc(tr.expected, isMissing)
}

// check ends a run, and notes how its books differ from Want.
func (tr *trial) check(r *run) {
	tr.runs++
	r.finish()
	entries := r.books.all()
	tr.hasEffects = tr.hasEffects || len(entries) > 0
	wanted := countEntries(tr.Want)
	if r.hasOmission {
		for entry, count := range countEntries(entries) {
			if count > max(wanted[entry], 1) {
				tr.note("extra: "+entry, r.name)
			}
		}
		return
	}
	entries = append(entries, r.readState()...)
	found := countEntries(entries)
	for _, entry := range slices.Concat(entries, tr.Want) {
		switch {
		case found[entry] > wanted[entry]:
			tr.note("extra: "+entry, r.name)
		case found[entry] < wanted[entry]:
			tr.note("missing: "+entry, r.name)
		}
	}
}

func (tr *trial) note(difference, runName string) {
	if tr.differences[difference] == "" {
		tr.differences[difference] = runName
	}
}

func countEntries(entries []string) map[string]int {
	counts := map[string]int{}
	for _, entry := range entries {
		counts[entry]++
	}
	return counts
}
