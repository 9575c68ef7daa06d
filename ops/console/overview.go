package console

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/operating/storage"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/actionrule"
)

const maxSectionRows = 15 // of each kind of places, while the overview shows all kinds

// A placeKind has the words for a kind of places.
type placeKind struct {
	kind     string // as in [ops.Place]
	title    string
	one      string // what operators call one such place
	records  string // the kind of its records in lists; empty if there is no list
	oneStuck string
	stuck    string
	runner   string // what does its work
}

var placeKinds = []placeKind{
	{ops.TriggerPlace, "Job kinds", "job kind", countersign.JobSubject, "job is quarantined", "jobs are quarantined", "a worker with a handler for it"},
	{ops.NewJobsPlace, "New jobs", "table", countersign.DeliverySubject, "row was refused", "rows were refused", "countersign-server or a worker with TakeNewJobs"},
	{ops.RelayPlace, "Outbox", "outbox", countersign.EffectSubject, "outbox message is parked", "outbox messages are parked", "a relay for this kind"},
	{ops.GatePlace, "Calls", "calls", countersign.DeliverySubject, "call or message needs a decision", "calls or messages need a decision", "its consumer"},
	{ops.ProjectionPlace, "Projections", "projection", countersign.PartitionSubject, "partition is quarantined", "partitions are quarantined", "the projection"},
	{ops.ObserverPlace, "Observers", "observer", countersign.PartitionSubject, "partition is quarantined", "partitions are quarantined", "the observer"},
	{ops.SchedulePlace, "Schedules", "schedule", "", "schedule records no jobs", "schedules record no jobs", "a worker for its queue"},
	{ops.ErasurePlace, "Erasures", "erasure", "", "erasure is stuck", "erasures are stuck", "countersign prune"},
}

// An overviewPage is the data of overview.html.
type overviewPage struct {
	Title    string
	Part     string // the title of a kind of places, if the page shows only that kind or one of its names
	IsPart   bool
	Now      time.Time
	MaxAge   time.Duration
	Total    *group // of all places, for the colour and the longest wait
	Totals   backlog.Totals
	Urgent   int // groups
	Concerns []concern
	Storage  []storage.Concern
	Pauses   []kindPause
	Hour     *hourCard // nil if the page has no job kinds
	Sections []section // only of the kinds that the store has
	Pager    pager

	HasTenant   bool // the console is that of one tenant
	HasConsumer bool // there is no section, but a consumer runs, whose handled messages are in none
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
	data := overviewPage{Title: "Overview", IsPart: kind != "", Now: overview.Now, MaxAge: r.maxAge, HasTenant: r.store.hasTenant()}
	var hour *lastHour
	var hourErr error
	if kind == "" || kind == ops.TriggerPlace {
		hour, hourErr = r.hours.get(r.Context(), r.store, overview)
	}
	overview.Places = slices.DeleteFunc(overview.Places, func(p ops.Place) bool {
		return !isOfKind(p, kind) || (byTenant && p.Name != name)
	})
	urgent := map[ops.Place]bool{}
	for _, p := range overview.NeedsAttention(r.maxAge) {
		urgent[p] = true
	}
	for _, p := range overview.Places {
		if data.IsPart && p.Waits.InDoubt > 0 { // the card of their calls is not on this page
			urgent[p] = true
		}
	}
	data.Total = &group{Tone: good}
	data.Total.Kind = kind
	data.Total.Name = name
	var all []*group
	for _, words := range placeKinds {
		groups := r.groups(words, overview, urgent, byTenant)
		if words.kind == kind {
			data.Title = words.title
			data.Part = words.title
		}
		if len(groups) > 0 {
			data.addSection(r, words, groups)
			all = append(all, groups...)
		}
		if len(groups) > 0 && words.kind == ops.TriggerPlace {
			data.Hour = r.hourCard(hour, groups, data.Sections[len(data.Sections)-1], byTenant)
		}
	}
	for _, p := range overview.Places {
		data.Total.add(p, overview.Now, r.maxAge, urgent[p])
		data.Totals.Add(backlog.Place(p))
	}
	menuLink := overviewLink
	if kind == readModelsKind {
		data.Title = readModelsTitle
		data.Part = readModelsTitle
		menuLink = readModelsLink
	}
	if byTenant {
		data.Title = data.Total.Label()
	}
	all = slices.DeleteFunc(all, func(g *group) bool { return len(g.urgent) == 0 })
	slices.SortStableFunc(all, compareUrgency)
	data.Urgent = len(all)
	data.Concerns, err = r.concerns(all, overview.Now)
	if err != nil {
		return response{}, err
	}
	if kind == "" || kind == ops.TriggerPlace {
		data.Pauses, err = r.kindPauses(name)
		if err != nil {
			return response{}, err
		}
	}
	isWholeStore := !data.IsPart && !r.store.hasTenant()
	if isWholeStore {
		data.Storage = findStorageConcerns(r)
	}
	if len(data.Sections) == 0 && isWholeStore {
		list, err := r.store.processes(r.Context())
		if err != nil {
			return response{}, err
		}
		data.HasConsumer = slices.ContainsFunc(list.Processes, isConsuming)
	}
	return response{template: "overview", title: data.Title, section: menuLink, data: &data, cause: hourErr}, nil
}

// Problems returns the number in the page's verdict.
func (p *overviewPage) Problems() int { return p.Urgent + len(p.Storage) }

// Streaks returns the kinds whose latest flows have all failed. They are no problems, because declined cards can be right.
func (p *overviewPage) Streaks() []streakCard {
	if p.Hour == nil {
		return nil
	}
	return p.Hour.Streaks
}

// Tone returns the colour of the page's verdict.
func (p *overviewPage) Tone() tone {
	if len(p.Storage)+len(p.Streaks()) > 0 && p.Total.Tone == good {
		return warning
	}
	return p.Total.Tone
}

func isConsuming(p ops.Process) bool {
	return !p.Silent && slices.ContainsFunc(p.Duties, func(d ops.Duty) bool { return d.Kind == string(registry.ConsumerDuty) })
}

func (p *overviewPage) addSection(r *request, words placeKind, groups []*group) {
	s := section{Kind: words.kind, Title: words.title, Groups: groups, Count: len(groups)}
	here := link("page", "overview", "kind", words.kind)
	if r.query.Has("name") {
		here = groups[0].URL()
	}
	switch {
	case r.query.Get("kind") == words.kind:
		s.Groups, p.Pager = pageOf(groups, r.query.Get("from"), here)
	case len(groups) > maxSectionRows:
		s.Groups = groups[:maxSectionRows]
		s.AllURL = here
	}
	p.Sections = append(p.Sections, s)
}

// pageOf returns the rows of one page, from a position on. here is the link of the first page.
func pageOf[Row any](all []Row, position, here string) ([]Row, pager) {
	from, _ := strconv.Atoi(position) // what is no number means the first page
	from = max(min(from, len(all)-1), 0)
	var p pager
	if from > 0 {
		p.FirstURL = here
	}
	if from+pageSize < len(all) {
		p.NextURL = extend(here, "from", strconv.Itoa(from+pageSize))
	}
	return all[from:min(from+pageSize, len(all))], p
}

// readModelsKind stands for a kind of places in the link of the overview that has both projections and observers.
const readModelsKind = "read_models"

const readModelsTitle = "Read models"

var readModelsLink = link("page", "overview", "kind", readModelsKind)

// isOfKind reports whether a place belongs on the overview of a kind. The empty kind is all.
func isOfKind(p ops.Place, kind string) bool {
	return kind == "" || p.Kind == kind || (kind == readModelsKind && backlog.Place(p).IsReadModel())
}

// HasReadModels reports whether the section is that of the projections, or that of the observers.
func (s section) HasReadModels() bool { return backlog.Place{Kind: s.Kind}.IsReadModel() }

// addProgress keeps the progress of the tenant that is furthest behind.
func (g *group) addProgress(p ops.Place) {
	if p.CatchingUp && (!g.CatchingUp || p.Progress < g.Progress) {
		g.CatchingUp = true
		g.Progress = p.Progress
	}
}

// Lag returns the cell with a read model's lag.
func (g *group) Lag() button {
	cell := g.Cell(g.Waiting, "waiting")
	cell.Label = backlog.Place(g.Place).MarkEstimate(cell.Label)
	return cell
}

// Percentage returns the text beside the progress bar.
func (g *group) Percentage() string { return backlog.Place(g.Place).DescribeProgress() }

// HasCaughtUp reports whether the group is a read model for which nothing waits.
func (g *group) HasCaughtUp() bool { return backlog.Place(g.Place).HasCaughtUp() }

// A kindPause is a notice of the overview: a job kind is paused for new tenants.
type kindPause struct {
	ops.KindPause
	Label   string
	Buttons []button
}

// kindPauses returns the notices for the kind with a name, or for all.
func (r *request) kindPauses(name string) (notices []kindPause, _ error) {
	ctx, cancel := context.WithTimeout(r.Context(), r.store.timeout)
	defer cancel()
	all, err := ops.ListKindPauses(ctx, r.store.shown)
	for _, p := range all {
		if name != "" && name != p.Trigger {
			continue
		}
		notice := kindPause{KindPause: p, Label: inspect.Label(p.Trigger)}
		if r.operator.MayAct {
			notice.Buttons = []button{{Label: verbs[ops.Resume].BulkLabel, URL: allTenantsLink(p.Trigger, ops.Resume)}}
		}
		notices = append(notices, notice)
	}
	return notices, err
}

// allTenantsLink leads to the preview of an action for a job kind in all tenants.
func allTenantsLink(trigger string, action ops.Action) string {
	return bulkLink(ops.Filter{Kind: countersign.TriggerSubject, Name: inspect.ExactName(trigger)}, action)
}

// doForNewTenants begins or ends the pauses for new tenants that belong to a bulk action, and notes them in the page.
// They come after the last part of its records.
func (p *bulkPage) doForNewTenants(r *request, isDryRun bool) error {
	if p.IsSelection || p.MoreURL != "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(r.Context(), r.store.timeout)
	defer cancel()
	d := ops.Decision{Action: p.action, Operator: r.operator.Name, Reason: p.Form.Reason, DryRun: isDryRun}
	kinds, err := ops.DoForNewTenants(ctx, r.store.shown, d, p.Filter)
	p.NewTenants = actionrule.NewTenantsNote(p.action, len(kinds))
	p.isNewTenantsDone = err == nil && !isDryRun
	return err
}

// HasWork reports whether the form has something to send.
func (p *bulkPage) HasWork() bool {
	return len(p.Progress.Remaining) > 0 || (p.NewTenants != "" && !p.isNewTenantsDone) || p.Form.Objection != ""
}
