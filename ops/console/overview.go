package console

import (
	"cmp"
	"slices"
	"strconv"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
)

const maxSectionRows = 15 // of each kind of places, while the overview shows all kinds

// A placeKind has the words for a kind of places.
type placeKind struct {
	kind     string // as in [ops.Place]
	title    string
	records  string // the kind of its records in lists; empty if there is no list
	oneStuck string
	stuck    string
	runner   string // what does its work
}

var placeKinds = []placeKind{
	{ops.TriggerPlace, "Triggers", countersign.JobSubject, "job is quarantined", "jobs are quarantined", "a worker with a handler for it"},
	{ops.RelayPlace, "Relays", countersign.EffectSubject, "effect is parked", "effects are parked", "a relay for this kind"},
	{ops.GatePlace, "Gates", countersign.DeliverySubject, "delivery needs a decision", "deliveries need a decision", "its consumer"},
	{ops.ProjectionPlace, "Projections", countersign.PartitionSubject, "partition is quarantined", "partitions are quarantined", "the projection"},
	{ops.ObserverPlace, "Observers", countersign.PartitionSubject, "partition is quarantined", "partitions are quarantined", "the observer"},
	{ops.SchedulePlace, "Schedules", "", "schedule records no jobs", "schedules record no jobs", "a worker for its queue"},
	{ops.ErasurePlace, "Erasures", "", "erasure is stuck", "erasures are stuck", "countersign prune"},
}

// A group is one place, or the places that have the same name in several tenants. The fields of Place are sums, or those of the
// place that has waited longest.
type group struct {
	ops.Place
	words    placeKind
	Tenants  int
	Tenant   string // if there is only one, and it is not the default
	Age      time.Duration
	Tone     tone
	paused   int                 // places
	stuckAt  countersign.Subject // a trigger with stuck jobs
	isLate   bool
	isUrgent bool // it needs somebody
	Button   *button
}

// An overviewPage is the data of overview.html.
type overviewPage struct {
	Title    string
	IsPart   bool // of the store: one kind of places, or one name
	Now      time.Time
	MaxAge   time.Duration
	Total    *group
	Urgent   int // groups
	Concerns []concern
	Sections []section
	Pager    pager
}

type section struct {
	Kind, Title string
	Groups      []*group
	Count       int
	AllURL      string // if it has more groups than are shown
}

func showOverview(r *request) (response, error) {
	overview, err := r.store.overview(r.Context())
	if err != nil {
		return response{}, err
	}
	kind := r.query.Get("kind")
	name := r.query.Get("name")
	byTenant := r.query.Has("name")
	data := overviewPage{Title: "Overview", IsPart: kind != "", Now: overview.Now, MaxAge: r.maxAge}
	overview.Places = slices.DeleteFunc(overview.Places, func(p ops.Place) bool {
		return kind != "" && p.Kind != kind || byTenant && p.Name != name
	})
	urgent := map[ops.Place]bool{}
	for _, p := range overview.NeedsAttention(r.maxAge) {
		urgent[p] = true
	}
	data.Total = &group{Tone: good}
	data.Total.Kind = kind
	data.Total.Name = name
	var all []*group
	for _, words := range placeKinds {
		groups := r.groups(words, overview, urgent, byTenant)
		if words.kind == kind {
			data.Title = words.title
		}
		if len(groups) > 0 {
			data.addSection(r, words, groups)
			all = append(all, groups...)
		}
	}
	for _, p := range overview.Places {
		data.Total.add(p, overview.Now, r.maxAge, urgent[p])
	}
	if byTenant {
		data.Title = data.Total.Label()
	}
	all = slices.DeleteFunc(all, func(g *group) bool { return !g.isUrgent })
	slices.SortStableFunc(all, compareUrgency)
	data.Urgent = len(all)
	data.Concerns, err = r.concerns(all)
	if err != nil {
		return response{}, err
	}
	return response{template: "overview", title: data.Title, section: overviewLink, data: data}, nil
}

func (p *overviewPage) addSection(r *request, words placeKind, groups []*group) {
	s := section{Kind: words.kind, Title: words.title, Groups: groups, Count: len(groups)}
	here := link("page", "overview", "kind", words.kind)
	if r.query.Has("name") {
		here = groups[0].URL()
	}
	switch {
	case p.IsPart:
		from, _ := strconv.Atoi(r.query.Get("from")) // what is no number means the first page
		from = min(max(from, 0), len(groups)-1)
		s.Groups = groups[from:min(from+pageSize, len(groups))]
		if from > 0 {
			p.Pager.FirstURL = here
		}
		if from+pageSize < len(groups) {
			p.Pager.NextURL = extend(here, "from", strconv.Itoa(from+pageSize))
		}
	case len(groups) > maxSectionRows:
		s.Groups = groups[:maxSectionRows]
		s.AllURL = here
	}
	p.Sections = append(p.Sections, s)
}

// groups returns the places of a kind. Those that need somebody come first, and the others keep their order while the page is open.
func (r *request) groups(words placeKind, o ops.Overview, urgent map[ops.Place]bool, byTenant bool) []*group {
	var groups []*group
	for _, p := range o.Places { // they are sorted by name
		if p.Kind != words.kind {
			continue
		}
		if byTenant || len(groups) == 0 || groups[len(groups)-1].Name != p.Name {
			first := ops.Place{Kind: p.Kind, Name: p.Name, Scope: p.Scope, Sequence: p.Sequence, Subject: p.Subject}
			groups = append(groups, &group{Place: first, words: words, Tone: good})
		}
		groups[len(groups)-1].add(p, o.Now, r.maxAge, urgent[p])
	}
	for _, g := range groups {
		if g.Tenants == 1 && g.Scope != countersign.DefaultScope() {
			g.Tenant = g.Scope.Namespace
		}
		if g.Kind == ops.TriggerPlace && r.operator.MayAct {
			g.Button = g.pauseButton()
		}
	}
	slices.SortStableFunc(groups, compareUrgency)
	return groups
}

// compareUrgency puts what is stuck before what is late, and that before what is only paused or has failed.
func compareUrgency(a, b *group) int {
	order := []tone{bad, warning, good}
	return cmp.Or(cmp.Compare(slices.Index(order, a.Tone), slices.Index(order, b.Tone)), cmp.Compare(min(b.Stuck, 1), min(a.Stuck, 1)))
}

func (g *group) add(p ops.Place, now time.Time, maxAge time.Duration, isUrgent bool) {
	g.Tenants++
	g.Waiting += p.Waiting
	g.Later += p.Later
	g.Running += p.Running
	g.Stuck += p.Stuck
	g.Held += p.Held
	g.Failed += p.Failed
	g.AtLeast = g.AtLeast || p.AtLeast
	g.Note = cmp.Or(g.Note, p.Note)
	g.WaitsFor = cmp.Or(g.WaitsFor, p.WaitsFor)
	g.Error = cmp.Or(g.Error, shorten(p.Error, maxErrorBytes))
	if p.Paused {
		g.Paused = true
		g.paused++
	}
	if p.Stuck > 0 {
		g.stuckAt = cmp.Or(g.stuckAt, p.Subject)
	}
	if isEarlier(p.Since, g.Since) {
		g.Since = p.Since
		g.Oldest = p.Oldest
		g.Age = p.Age(now)
	}
	if isEarlier(p.Next, g.Next) {
		g.Next = p.Next
	}
	if !isUrgent {
		return
	}
	g.isUrgent = true
	isOnlyStuck := p.Stuck > 0 && p.Waiting == 0 // then it waits for a decision, not for a runner
	g.isLate = g.isLate || p.Age(now) > maxAge && !p.Paused && !isOnlyStuck
	g.Tone = warning
	if g.Stuck > 0 || g.isLate {
		g.Tone = bad
	}
}

// isEarlier takes the zero time for "never".
func isEarlier(a, b time.Time) bool { return !a.IsZero() && (b.IsZero() || a.Before(b)) }

// Label is the group's name on a page.
func (g *group) Label() string {
	if g.Kind == ops.GatePlace && g.Name+":" == jobstep.CallPrefix {
		return "calls of jobs"
	}
	if g.Kind == ops.TriggerPlace {
		return inspect.Label(g.Name)
	}
	return cmp.Or(g.Name, "(no kind)")
}

// Key names the group for the script, which keeps its samples.
func (g *group) Key() string {
	if g.Tenants != 1 {
		return string(countersign.NewSubject("", g.Kind, g.Name))
	}
	return string(countersign.NewSubject("", g.Kind, g.Name, g.Scope.EventStore, g.Scope.Namespace, g.Sequence))
}

// URL leads to the overview of the places with this name.
func (g *group) URL() string {
	here := link("page", "overview", "kind", g.Kind, "name", g.Name)
	if g.Name == "" { // effects can have no kind
		here += "&name="
	}
	return here
}

// OldestURL leads to the story of the record that has waited longest, if that is known.
func (g *group) OldestURL() string { return storyLink(g.Oldest) }

// ListURL leads to the group's records in a state. It is empty if there is no such list.
func (g *group) ListURL(state occurrence.State) string {
	f := g.filter()
	switch {
	case g.Kind == ops.RelayPlace && state == occurrence.Waiting:
		f.State = "pending"
	case g.Kind == ops.TriggerPlace, g.Kind == ops.GatePlace && state == occurrence.Waiting:
		f.State = state
	case f.Kind == "" || state != "":
		return ""
	}
	return filterLink("list", f)
}

// Cell returns the count of the records in a state, as a link if there is a list of them. It has no label if the count is 0.
func (g *group) Cell(n int, state occurrence.State) button {
	if n == 0 {
		return button{}
	}
	cell := button{Label: formatNumber(n), URL: g.ListURL(state)}
	if g.AtLeast && n == max(g.Waiting, g.Running, g.Stuck) { // a count that is cut is the largest
		cell.Label += "+"
	}
	return cell
}

// filter finds the group's records that need somebody.
func (g *group) filter() ops.Filter {
	if g.Kind == ops.TriggerPlace && g.Tenants == 1 {
		return ops.Filter{Kind: g.words.records, Trigger: g.Subject}
	}
	f := ops.Filter{Kind: g.words.records, Name: g.Name}
	if g.Kind == ops.ObserverPlace && g.Tenants == 1 {
		f.Tenant = g.Scope.Namespace
	}
	return f
}

func (g *group) pauseButton() *button {
	action := ops.Pause
	if g.Paused {
		action = ops.Resume
	}
	b := &button{Label: verbs[action].Label, URL: actionLink(g.Subject, action)}
	if g.Tenants > 1 {
		b.URL = bulkLink(ops.Filter{Kind: countersign.TriggerSubject, Name: g.Name}, action)
	}
	return b
}
