package ops

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
)

// A Filter says what [List] returns: by default everything that needs somebody.
type Filter struct {
	// Kind is the kind of the subjects: job, effect, partition, delivery, schedule or trigger. With a Trigger or a State, the default
	// is job.
	Kind string

	Trigger countersign.Subject // only jobs or schedules of this trigger, in its queue

	// State is one of [States] of the kind. Empty is the states that need somebody. But with the Kind schedule or trigger, it is all.
	State occurrence.State

	Limit int    // 0 is 100; at most 10,000
	After string // Next of the page before, which had the same filter

	// Name chooses the items with this [Item].Name, such as the jobs of a trigger in all queues; or the flows with this name.
	// "job:checkout" chooses only the jobs with the name checkout, and "flow:checkout" only the flows.
	// "(no kind)" chooses the outbox messages that have none.
	Name string

	Tenant string    // only items with this [Item].Tenant
	Since  time.Time // only items whose [Item].Since is this time or later; waiting and claimed jobs count from their recording
	Until  time.Time // only items before this time, which is compared like Since
	Error  string    // only the items of the [ErrorGroup] with this Pattern; or any other text that their error has, in upper or lower case
	Newest bool      // of quarantined, completed or cancelled jobs, the one that has ended last comes first
}

// A Page is what [List] returns.
type Page struct {
	Items []Item
	Next  string // where the next page begins; empty if there is none
}

// The states of lists that are not those of another package.
const (
	stateActive      = "active"
	stateDeadlocked  = "deadlocked"
	stateFailing     = "failing"
	stateHeld        = "held"
	stateParked      = "parked"
	statePaused      = "paused"
	statePending     = "pending"
	stateQuarantined = "quarantined"
	stateRefused     = "refused"
	stateRetrying    = "retrying"
	stateUnread      = "unread"
	stateWaiting     = "waiting"
)

type (
	partsFunc func(ctx context.Context, l *look, f Filter) ([]part, error)
	countFunc func(ctx context.Context, l *look, f Filter, t tally) error
)

// A lister makes the parts of the list of one kind, and counts its records.
type lister struct {
	kind      string
	hasTenant bool
	parts     partsFunc
	count     countFunc
}

// listers are in the order of a list of all kinds.
var listers = []lister{
	{countersign.JobSubject, true, jobParts, countJobs},
	{countersign.EffectSubject, false, effectParts, countEffects},
	{countersign.PartitionSubject, true, partitionParts, countPartitions},
	{countersign.DeliverySubject, false, deliveryParts, countDeliveries},
	{countersign.ScheduleSubject, true, scheduleParts, countItems(scheduleParts)},
	{countersign.TriggerSubject, true, triggerParts, countItems(triggerParts)},
}

var statesOfKinds = map[string][]string{
	countersign.JobSubject:       jobStates(),
	countersign.EffectSubject:    {stateParked, stateRetrying, statePending},
	countersign.PartitionSubject: {stateQuarantined, stateRetrying},
	countersign.DeliverySubject:  {string(ack.EffectIndeterminate), string(ack.TerminalFailure), string(ack.EffectConfirmed), stateRefused, stateWaiting, stateFailing, stateDeadLetter},
	countersign.ScheduleSubject:  {stateActive, stateFailing},
	countersign.TriggerSubject:   {stateActive, statePaused},
}

// jobStates has newer states after older ones, so that these keep their positions.
func jobStates() []string {
	states := []string{stateWaiting, "claimed", "completed", stateQuarantined, "cancelled", stateHeld, stateFailed}
	states = append(states, slices.DeleteFunc(waitStates(), func(state string) bool { return state == stateHeld })...)
	return append(states, stateDeadlocked, stateUnread)
}

// waitStates returns the states that are reasons for which jobs wait.
func waitStates() (states []string) {
	for _, reason := range jobwait.All() {
		states = append(states, string(reason))
	}
	return states
}

// isUnfinishedState reports whether the jobs of a state wait or run.
func isUnfinishedState(state occurrence.State) bool {
	return state == occurrence.Waiting || state == occurrence.InProgress || state == stateDeadlocked || slices.Contains(jobwait.All(), jobwait.Wait(state))
}

// States returns the values of [Filter].State for a kind of subjects, or nil if [List] doesn't have the kind.
//
// Most are an [Item].State. Of jobs, "waiting" also has the held ones, and "completed" also has the flows that have "failed".
// Each [Item].Wait is a state too, which has the waiting jobs with that reason.
// "deadlocked" is the flows with [Item].IsDeadlocked, and "unread" is those with [Item].Unread.
// Of effects, "pending" is all that a relay has yet to publish, and "retrying" is those of them whose last
// attempt has failed. Of deliveries, "waiting" is those that have not had their effect yet, and "effect_indeterminate" also has the
// calls whose worker has died. "failing" is the messages of ack.Once whose handler has failed, and that have no answer; their subjects are
// of the kind message. "dead_letter" is the deliveries that [ReadDeadLetters] has something for.
func States(kind string) []string { return slices.Clone(statesOfKinds[kind]) }

var errCursor = &countersign.MalformedError{Field: "after", Reason: "is not from another page"}

const (
	mostOfOneRead = 1_000 // that every store returns at once

	// mostReadsOfPart ends a page early if a filter passes over much, so that the cost of a page does not grow with the store.
	mostReadsOfPart = 20
)

// List returns a page of what a filter finds. By default that is what needs somebody:
//
//   - quarantined and held jobs, parked effects, and partitions whose events fail;
//   - flows that wait for each other, and flows that have ended with unread signals;
//   - deliveries whose outcome is unknown, that were given up or refused, that have had their effect but must come again to be
//     acknowledged, and unfinished ones whose messages have stopped coming;
//   - messages of ack.Once that have failed ten times, or first more than an hour ago;
//   - schedules that record no jobs because of an error.
//
// The jobs of all queues are in one order: waiting ones in that of their claims, with delayed ones at the end; claimed ones by the end of
// their leases; all others by the time at which they have ended. In a list by the reason of a wait, the delayed ones come first.
//
// Go on until Next is empty: a page can be short. The last one can be empty, and so can others with a Name, an Error, a time, the
// State "failed", the reason of a wait, or a State of another kind than job.
// A filter that makes no sense is a [*countersign.MalformedError].
func List(ctx context.Context, db store.Backend, f Filter) (Page, error) {
	f.Limit = cmp.Or(f.Limit, 100)
	ctx, l, err := beginList(ctx, db, &f)
	if err != nil {
		return Page{}, err
	}
	parts, err := partsOf(ctx, l, f)
	if err != nil {
		return Page{}, err
	}
	queues := 0
	if f.Kind == "" || f.Kind == countersign.JobSubject {
		scopes, _, err := queuesOf(ctx, l, f) // the look has them from the parts
		if err != nil {
			return Page{}, err
		}
		queues = len(scopes)
	}
	page, err := readParts(ctx, parts, f, queues)
	if err != nil {
		return Page{}, err
	}
	if err := l.nameJobsOfCalls(ctx, page.Items); err != nil {
		return Page{}, err
	}
	return page, nil
}

// beginList gives a filter its default kind and checks it. It returns the context and the look with which to read its records.
func beginList(ctx context.Context, db store.Backend, f *Filter) (context.Context, *look, error) {
	if f.Trigger != "" || f.State != "" {
		f.Kind = cmp.Or(f.Kind, countersign.JobSubject)
	}
	if err := cmp.Or(check(ctx, db), f.check()); err != nil {
		return nil, nil, err
	}
	ctx = port.WithSurvey(ctx)
	l, err := newLook(ctx, db)
	return ctx, l, err
}

func (f Filter) check() error {
	states := States(f.Kind)
	hasTriggers := f.Kind == countersign.JobSubject || f.Kind == countersign.ScheduleSubject || f.Kind == countersign.TriggerSubject
	switch {
	case f.Limit < 0 || f.Limit > occurrence.MaxPageLimit:
		return &countersign.MalformedError{Field: "limit", Reason: fmt.Sprint("is not between 0 and ", occurrence.MaxPageLimit)}
	case f.Kind != "" && states == nil:
		return &countersign.MalformedError{Field: "kind", Reason: "is none of job, effect, partition, delivery, schedule and trigger"}
	case f.Trigger != "" && !hasTriggers:
		return &countersign.MalformedError{Field: "kind", Reason: "is not job, schedule or trigger: only these have a trigger to choose"}
	case f.State != "" && !slices.Contains(states, string(f.State)):
		return &countersign.MalformedError{Field: "state", Reason: fmt.Sprintf("of a %s is one of %s", f.Kind, strings.Join(states, ", "))}
	case f.Newest && (f.Kind != countersign.JobSubject || isUnfinishedState(f.State)):
		return &countersign.MalformedError{Field: "newest", Reason: "is only for jobs that have ended"}
	case f.Newest && f.State == stateUnread:
		return &countersign.MalformedError{Field: "newest", Reason: "is not possible for flows with unread signals: they are in the order of their start"}
	case !f.Until.IsZero() && f.Until.Before(f.Since):
		return &countersign.MalformedError{Field: "until", Reason: "is before since"}
	}
	return cmp.Or(
		countersign.CheckText("name", f.Name, inspect.MaxNameBytes),
		countersign.CheckText("tenant", f.Tenant, countersign.MaxIdentityBytes),
		countersign.CheckTime("since", f.Since),
		countersign.CheckTime("until", f.Until),
		countersign.CheckText("error", f.Error, occurrence.MaxErrorBytes),
	)
}

// hasName reports whether the filter lets the name and the tenant of a kind of subjects pass.
func (f Filter) hasName(kind, name, tenant string) bool {
	return (f.Name == "" || inspect.IsNamedIn(kind, name, f.Name)) && f.hasTenant(tenant)
}

func (f Filter) hasTenant(tenant string) bool { return f.Tenant == "" || f.Tenant == tenant }

// hasTime reports whether the filter lets a time pass. A zero time is unknown, and passes only if the filter asks for none.
func (f Filter) hasTime(t time.Time) bool {
	if t.Before(f.Since) {
		return false
	}
	return f.Until.IsZero() || (!t.IsZero() && t.Before(f.Until))
}

// has reports whether the filter lets an item pass, whatever its state and its error.
func (f Filter) has(i Item) bool {
	kind, _, _ := strings.Cut(string(i.Subject), "/") // Parse is too slow for each record of a search
	return f.hasName(kind, i.Name, i.Tenant) && f.hasTime(i.Since)
}

// mayPassOver reports whether a read for the filter can find nothing, although more records follow.
func (f Filter) mayPassOver() bool {
	if f.Name != "" || f.Error != "" || !f.Since.IsZero() || !f.Until.IsZero() {
		return true
	}
	if f.Kind != countersign.JobSubject {
		return f.State != ""
	}
	return f.State == stateFailed || (f.State != stateHeld && slices.Contains(waitStates(), string(f.State)))
}

// keep returns the items that the filter lets pass.
func (f Filter) keep(items []Item) []Item {
	return slices.DeleteFunc(items, func(i Item) bool { return !f.has(i) })
}

// A part is one of the lists that List consists of.
type part struct {
	place string // names the part in the cursor; without spaces
	list  func(ctx context.Context, after string, limit int) (items []Item, next string, err error)
}

// onlyIn returns the part without the items that are in another state.
func (p part) onlyIn(state string) part {
	return part{p.place, func(ctx context.Context, after string, limit int) ([]Item, string, error) {
		items, next, err := p.list(ctx, after, limit)
		return keepState(items, state), next, err
	}}
}

// mostAtOnce returns the greatest limit of one read. Each read of jobs looks at all triggers, so a page of them takes only one.
func (p part) mostAtOnce() int {
	if p.place == countersign.JobSubject {
		return occurrence.MaxPageLimit
	}
	return mostOfOneRead
}

func partsOf(ctx context.Context, l *look, f Filter) (all []part, err error) {
	for _, k := range listers {
		if (f.Kind != "" && f.Kind != k.kind) || (f.Tenant != "" && !k.hasTenant) {
			continue
		}
		some, err := k.parts(ctx, l, f)
		if err != nil {
			return nil, err
		}
		all = append(all, some...)
	}
	return all, nil
}

// visitParts calls visit for the first items of each part: for at most limit, so that a long part hides no other. It reports whether
// some part can have more.
func visitParts(ctx context.Context, parts []part, limit int, visit func(Item)) (isCut bool, err error) {
	for _, p := range parts {
		hasMore, err := p.visit(ctx, limit, visit)
		if err != nil {
			return false, err
		}
		isCut = isCut || hasMore
	}
	return isCut, nil
}

func (p part) visit(ctx context.Context, limit int, visit func(Item)) (hasMore bool, err error) {
	after := ""
	for range mostReadsOfPart {
		// It asks for one more than it needs, since a full page has a cursor even if nothing follows.
		items, next, err := p.list(ctx, after, min(limit+1, p.mostAtOnce()))
		if err != nil {
			return false, err
		}
		for _, i := range items {
			if limit == 0 {
				return true, nil
			}
			limit--
			visit(i)
		}
		if next == "" {
			return false, nil
		}
		after = next
	}
	return true, nil
}

// sortedPart makes a part of a list that is read as a whole. Its order is that of the subjects.
func sortedPart(place string, read func(ctx context.Context) ([]Item, error)) part {
	var all []Item
	return part{place, func(ctx context.Context, after string, limit int) (items []Item, next string, err error) {
		if all == nil {
			all, err = read(ctx)
			if err != nil {
				return nil, "", err
			}
			slices.SortFunc(all, compareSubjects)
		}
		first, isThere := slices.BinarySearchFunc(all, countersign.Subject(after), func(i Item, s countersign.Subject) int { return cmp.Compare(i.Subject, s) })
		if isThere {
			first++
		}
		items, next = firstItems(all[first:], limit)
		return slices.Clone(items), next, nil // the caller can change them
	}}
}

func compareSubjects(a, b Item) int { return cmp.Compare(a.Subject, b.Subject) }

// firstItems returns a page of items that are sorted by their subjects, and the cursor of the rest.
func firstItems(sorted []Item, limit int) (items []Item, next string) {
	if len(sorted) > limit {
		return sorted[:limit], string(sorted[limit-1].Subject)
	}
	return sorted, ""
}

// queuesOf returns the queues that a filter chooses, and the name in its Trigger. It has none if Trigger and Name differ.
func queuesOf(ctx context.Context, l *look, f Filter) (scopes []countersign.Scope, trigger string, err error) {
	if f.Trigger == "" {
		scopes, err = l.scopes(ctx)
		return slices.DeleteFunc(slices.Clone(scopes), func(s countersign.Scope) bool { return !f.hasTenant(s.Namespace) }), "", err
	}
	kind, names, err := f.Trigger.Parse()
	if err != nil {
		return nil, "", err
	}
	if kind != countersign.TriggerSubject {
		return nil, "", &countersign.MalformedError{Field: "trigger", Reason: "is another subject"}
	}
	scope := scopeOf(names[0], names[1])
	if err := scope.Check(); err != nil {
		return nil, "", err
	}
	scopes, err = l.scopes(ctx)
	if err != nil || !slices.Contains(scopes, scope) || !f.hasName(kind, names[2], names[1]) {
		return nil, "", err
	}
	return []countersign.Scope{scope}, names[2], nil
}
