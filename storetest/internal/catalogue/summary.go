package catalogue

import (
	"fmt"
	"io"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A summary collects what a run has not tested. It is safe for concurrent use.
type summary struct {
	mu      sync.Mutex
	started int                     // cases that go test has selected, whether they ran or not
	notRun  map[string][]suite.Need // what is missing, by the name of the case
	inPart  map[string][]suite.Need

	met      suite.NeedSet
	fixtures int // cases of that group which have run
}

func newSummary(met suite.NeedSet) *summary {
	return &summary{met: met, notRun: map[string][]suite.Need{}, inPart: map[string][]suite.Need{}}
}

// start counts a case. It does not run if anything is missing.
func (s *summary) start(c suite.Case, missing []suite.Need) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.started++
	switch {
	case len(missing) > 0:
		s.notRun[c.String()] = missing
	case c.Group == "fixtures":
		s.fixtures++
	}
}

// omit notes that a case leaves something out, and reports whether that is news.
func (s *summary) omit(c suite.Case, need suite.Need) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.Contains(s.inPart[c.String()], need) {
		return false
	}
	s.inPart[c.String()] = append(s.inPart[c.String()], need)
	return true
}

// details returns a line for each missing need, with the names of all cases that have not run without it.
func (s *summary) details(cases []suite.Case) (lines []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, need := range needsIn(s.notRun) {
		lacking := slices.DeleteFunc(slices.Clone(cases), func(c suite.Case) bool { return !slices.Contains(s.notRun[c.String()], need) })
		lines = append(lines, fmt.Sprintf("missing: %s; not run: %s", need, strings.Join(named(lacking, cases), ", ")))
	}
	return lines
}

// text returns a few lines that say what was proved, what was not tested and what to do, or "" if everything was tested.
func (s *summary) text(test string, hasFailed bool) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.notRun)+len(s.inPart) == 0 {
		return ""
	}
	lines := []string{fmt.Sprintf("storetest: of the %d cases of %s, %d were not run and %d ran only in part.", s.started, test, len(s.notRun), len(s.inPart))}
	if s.started == len(Cases()) && !hasFailed {
		lines = append(lines, s.proof()...)
	}
	for _, warning := range []string{s.promiseWarning(), s.receiptWarning(), s.queueWarning()} {
		if warning != "" {
			lines = append(lines, warning)
		}
	}
	var interfaces []suite.Need
	for _, need := range needsIn(s.notRun, s.inPart) {
		switch name := strings.TrimSuffix(strings.TrimSuffix(string(need), suite.OfHarness), suite.OfOpener); {
		case optionalParts[need] != "":
			lines = append(lines, optionalParts[need])
		case isOfHarness(need) && !s.wouldHelp(need):
		case isOfHarness(need):
			lines = append(lines, fmt.Sprintf("Set %s of the harness to run %s.", name, s.affectedBy(need)))
		case strings.HasSuffix(string(need), suite.OfOpener):
			lines = append(lines, fmt.Sprintf("The opener ignores %s. Pass it on to the store to run %s.", name, s.affectedBy(need)))
		case strings.HasSuffix(string(need), suite.OfQueue):
			if s.met[suite.NeedQueue] {
				lines = append(lines, s.adviceOnFeature(need))
			}
		case need == suite.NeedFlows && !s.met.Meets(suite.OperationsNeeds...): // an adapter, of which adviceOn speaks
		case need == suite.NeedFlows:
			lines = append(lines, fmt.Sprintf("Flows need package engine behind the backend. Let wrappers embed store.Wrapper to run %s.", s.affectedBy(need)))
		default:
			interfaces = append(interfaces, need)
		}
	}
	if len(interfaces) > 0 {
		lines = append(lines, s.adviceOn(interfaces)...)
	}
	if len(s.notRun) > 0 {
		lines = append(lines, "With -v, the subtest suite/not_implemented lists the cases.")
	}
	return strings.Join(lines, "\n    ")
}

// optionalParts say what was not proved because an adapter does without a part of an interface.
var optionalParts = map[suite.Need]string{
	suite.NeedFeed: "Not proved: that the feed has every owner that moves, because the backend refuses to read the feed. " +
		"Only projections and other readers of projection.Feed need it.",
	suite.NeedSuspects: "Not proved: that an effect which kills its relay uses up only its own attempts, because the backend " +
		"ignores SeparateSuspects. Healthy effects can be parked together with such an effect.",
}

func isOfHarness(need suite.Need) bool { return strings.HasSuffix(string(need), suite.OfHarness) }

// wouldHelp reports whether a case misses this need of the harness, and nothing of the backend.
func (s *summary) wouldHelp(need suite.Need) bool {
	for _, missing := range s.notRun {
		isOfBackend := func(n suite.Need) bool { return !isOfHarness(n) }
		if slices.Contains(missing, need) && !slices.ContainsFunc(missing, isOfBackend) {
			return true
		}
	}
	return slices.Contains(needsIn(s.inPart), need)
}

// promiseWarning says if the cases about the user's rows have not run.
func (s *summary) promiseWarning() string {
	lacksEndings := false
	for name, missing := range s.notRun {
		if !strings.HasPrefix(name, "rows/") {
			continue
		}
		if slices.Contains(missing, suite.NeedRows) || slices.Contains(missing, suite.NeedAnswers) {
			return "The main promise was not tested: that a user's rows and the answer are committed together, or neither of them."
		}
		lacksEndings = lacksEndings || slices.Contains(missing, suite.NeedEndings)
	}
	if lacksEndings {
		return "The main promise was not tested for transactions that the server ends, as it does after a deadlock."
	}
	return ""
}

// receiptWarning says if receipts have only been seen without events.
func (s *summary) receiptWarning() string {
	if !s.met[suite.NeedReceipts] || s.met[suite.NeedEvents] || !slices.Contains(needsIn(s.notRun, s.inPart), suite.NeedEvents) {
		return ""
	}
	return fmt.Sprintf("The main promise of receipts was not tested: that a receipt and its events are committed together, or neither of them. "+
		"The backend can append no event without the %d methods of eventlog.Store.", reflect.TypeFor[eventlog.Store]().NumMethod())
}

// adviceOnFeature names a feature of the queue that was not tested, and the field of the harness that says so.
func (s *summary) adviceOnFeature(need suite.Need) string {
	feature, _ := need.Feature()
	if slices.Contains(suite.AssumedFeatures, feature) {
		return fmt.Sprintf("The queue lacks %s, which leaves out all or part of %s.", feature, s.affectedBy(need))
	}
	return fmt.Sprintf("If the queue has the feature %q, name it in Supports of the harness to run %s.", feature, s.affectedBy(need))
}

// queueWarning says if a queue has only been seen to refuse requests.
func (s *summary) queueWarning() string {
	for _, missing := range s.notRun {
		if s.met[suite.NeedQueue] && slices.Equal(missing, []suite.Need{suite.NeedTriggers}) {
			return "No job was run: a queue refuses jobs whose trigger is not registered. Add the two methods of trigger.Store to the backend, if only for this test."
		}
	}
	return ""
}

// affectedBy counts the cases that miss one of the needs, and names their groups.
func (s *summary) affectedBy(needs ...suite.Need) string {
	var names, groups []string
	for _, missingOf := range []map[string][]suite.Need{s.notRun, s.inPart} {
		for name, missing := range missingOf {
			if slices.ContainsFunc(missing, func(n suite.Need) bool { return slices.Contains(needs, n) }) {
				group, _, _ := strings.Cut(name, "/")
				names = suite.AppendNew(names, name)
				groups = suite.AppendNew(groups, group)
			}
		}
	}
	if len(names) == 1 {
		return names[0]
	}
	slices.Sort(groups)
	return fmt.Sprintf("%d cases (%s)", len(names), strings.Join(groups, ", "))
}

// needsIn returns the needs that any case misses, sorted and each once.
func needsIn(missingOf ...map[string][]suite.Need) (all []suite.Need) {
	for _, one := range missingOf {
		all = suite.AppendNew(all, slices.Concat(slices.Collect(maps.Values(one))...)...)
	}
	slices.Sort(all)
	return all
}

// announce shows a text to whoever runs the test, although the test passes.
//
// Without -v, go test drops the log of such a test, and shows its standard output only if it was given no package. Otherwise the
// output goes to a pipe, and only the terminal is left.
func announce(t suite.T, text string) {
	t.Helper()
	if _, isTest := t.(*testing.T); !isTest || testing.Verbose() {
		t.Logf("%s", text)
		return
	}
	fmt.Println(text)
	if output, err := os.Stdout.Stat(); err != nil || output.Mode()&os.ModeNamedPipe == 0 {
		return
	}
	if terminal, err := os.OpenFile("/dev/tty", os.O_WRONLY, 0); err == nil {
		_, _ = io.WriteString(terminal, text+"\n")
		_ = terminal.Close()
	}
}

// A feature is a package of the library, or a part of one, with the interfaces that it calls.
type feature struct {
	name  string
	needs []suite.Need
}

// receiptsAlone names what is left of package receipt on a backend without events.
const receiptsAlone = "receipt (receipts without events)"

// features are those that work on a store which is not built on package engine.
var features = []feature{
	{"durable (owners)", []suite.Need{suite.NeedOwners}},
	{"occurrence (jobs)", []suite.Need{suite.NeedJobs}},
	{"occurrence (listing, retrying and cancelling jobs)", []suite.Need{suite.NeedQueues}},
	{"occurrence (schedules)", []suite.Need{suite.NeedJobs, suite.NeedSchedules}},
	{receiptsAlone, []suite.Need{suite.NeedReceipts}},
	{"receipt (receipts with their events)", []suite.Need{suite.NeedReceipts, suite.NeedEvents}},
	{"eventlog (events)", []suite.Need{suite.NeedEvents}},
	{"eventlog (observers)", []suite.Need{suite.NeedEvents, suite.NeedObservers}},
	{"projection (read models)", []suite.Need{suite.NeedOwners, suite.NeedEvents, suite.NeedObservers, suite.NeedProjections}},
	{"relay (the effects of owners)", []suite.Need{suite.NeedOwners, suite.NeedOutbox}},
	{"relay (outbox messages of relay.Send)", []suite.Need{suite.NeedOutbox, suite.NeedSender}},
	{"ack (gates)", []suite.Need{suite.NeedLedger}},
	{"once and idempotency (messages and HTTP requests)", []suite.Need{suite.NeedAnswers}},
	{"retention", []suite.Need{suite.NeedRetention}},
}

// featuresToName leaves out [receiptsAlone] for a backend with events, because the whole package includes it.
func (s *summary) featuresToName() []feature {
	isIncluded := func(f feature) bool { return f.name == receiptsAlone && s.met[suite.NeedEvents] }
	return slices.DeleteFunc(slices.Clone(features), isIncluded)
}

var needShortener = strings.NewReplacer(suite.OfBackend+"'s", " of its", "the backend's", "its", suite.OfBackend, "")

func namesOf(needs []suite.Need) string { return needShortener.Replace(suite.JoinNeeds(needs, ", ")) }

// proof says what a run of all cases without a failure has shown.
func (s *summary) proof() []string {
	var interfaces []string
	for need, isMet := range s.met {
		if isMet && strings.HasSuffix(string(need), suite.OfBackend) {
			interfaces = append(interfaces, namesOf([]suite.Need{need})+s.reservationAbout(need))
		}
	}
	slices.Sort(interfaces)
	lines := []string{fmt.Sprintf("Proved: the backend has passed %d cases for %s. Of these, %d replay JSON fixtures.",
		s.started-len(s.notRun), strings.Join(interfaces, ", "), s.fixtures)}
	if s.met.Meets(suite.NeedReceipts, suite.NeedEvents) {
		lines = append(lines, "Receipts were tested together with their events. To test that under crashes too, call storetest.CrashAppends.")
	}
	lines = append(lines, s.notProved()...)

	var usable []string
	for _, f := range s.featuresToName() {
		if s.met.Meets(f.needs...) {
			usable = append(usable, f.name)
		}
	}
	if len(usable) > 0 {
		lines = append(lines, "You can use it with: "+strings.Join(usable, ", ")+".")
	}
	return lines
}

// notProved names the promises that the run has left open, each with the call or the field of the harness that proves
// it, if there is one.
func (s *summary) notProved() (lines []string) {
	switch {
	case s.met[suite.NeedOwners] || s.met[suite.NeedEvents]:
		lines = append(lines, "Not proved: that a crash before a commit leaves nothing of it. "+
			"To prove that for owners and events, call storetest.CrashLadder.")
	case !s.met[suite.NeedKill]:
		lines = append(lines, "Not proved: that a crash before a commit leaves nothing of it. "+
			"If the store has a server, set Kill of the harness to prove that.")
	}
	if !s.met[suite.NeedTransactions] { // with them, the fixtures replay a crash before each commit
		lines = append(lines, "Not proved if the store derives or detaches its contexts: that each write is one transaction. "+
			"To prove that, let the store pass its caller's context to the database in this test.")
	}
	if !s.met.Meets(suite.NeedQueue, suite.NeedFlows) { // with both, package engine checks each error of the driver
		lines = append(lines, "Not proved: that a request fails if one of its statements fails. "+
			"No case finds a dropped error, so let the transaction remember its first failure, as examples/sqlstore does.")
	}
	if !s.met[suite.NeedWire] && !s.met[suite.NeedFaults] {
		lines = append(lines, "Not proved: what a request returns if the reply to its commit is lost. "+
			"If the store has a server, set Wire of the harness to prove that.")
	}
	if s.met[suite.NeedOwners] && !s.met[suite.NeedPlant] {
		lines = append(lines, "Not proved: that positions beyond 32 bits are kept. To prove that, set Plant of the harness.")
	}
	return lines
}

// reservationAbout says which part of an interface was not tested, in parentheses, or returns "".
func (s *summary) reservationAbout(need suite.Need) string {
	var without []string
	switch {
	case need == suite.NeedReceipts && !s.met[suite.NeedEvents]:
		without = []string{"events"}
	case need == suite.NeedQueue:
		for _, missing := range needsIn(s.notRun, s.inPart) {
			if feature, isFeature := missing.Feature(); isFeature {
				without = append(without, string(feature))
			}
		}
	}
	if len(without) == 0 {
		return ""
	}
	return " (without " + strings.Join(without, ", ") + ")"
}

// adviceOn says which packages the missing interfaces would add.
func (s *summary) adviceOn(missing []suite.Need) []string {
	var lines []string
	var named []suite.Need
	for _, f := range s.featuresToName() {
		lacking := s.met.Missing(f.needs)
		if slices.ContainsFunc(lacking, func(n suite.Need) bool { return slices.Contains(missing, n) }) {
			lines = append(lines, fmt.Sprintf("For %s, implement %s.", f.name, namesOf(lacking)))
			named = append(named, lacking...)
		}
	}
	others := slices.DeleteFunc(slices.Clone(missing), func(n suite.Need) bool { return slices.Contains(named, n) })
	if len(others) > 0 {
		lines = append(lines, fmt.Sprintf("The backend also lacks %s.", namesOf(others)))
	}
	if !s.met.Meets(suite.OperationsNeeds...) {
		lines = append(lines, "The packages app and ops need all of store.Backend, and flow needs package engine, which provides every interface on top of a driver.")
	}
	return lines
}
