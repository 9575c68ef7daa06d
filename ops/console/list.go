package console

import (
	"net/url"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
)

const pageSize = 50

// A listKind is a kind of records that has a list.
type listKind struct {
	kind      string // as in [ops.Filter]
	title     string
	key       string // of its shortcut
	about     string
	nameLabel string // what Filter.Name means
	allLabel  string // what the empty state means; it can be the label of another state
	hasTenant bool
}

var listKinds = []listKind{
	{countersign.JobSubject, "Jobs", "j", "Jobs and flows. A quarantined job waits for your decision, and a held one for what its error says.", "Trigger", "Needs somebody", true},
	{countersign.EffectSubject, "Effects", "e", "Messages in the outbox. A parked one waits for your decision.", "Kind", "Parked", false},
	{countersign.DeliverySubject, "Deliveries", "d", "Messages and external calls whose outcome is open.", "Gate", "Needs somebody", false},
	{countersign.PartitionSubject, "Partitions", "p", "Sources of events at which a projection or an observer fails.", "Observer", "Needs somebody", true},
	{countersign.TriggerSubject, "Triggers", "t", "Kinds of jobs. While one is paused, none of its jobs begins.", "Name", "All", true},
	{countersign.ScheduleSubject, "Schedules", "s", "Jobs that are recorded at fixed times.", "Trigger", "All", true},
}

var everyKind = listKind{title: "Needs somebody", about: "Everything that has stopped, and waits for a decision."}

func filterOf(query url.Values) ops.Filter {
	f := ops.Filter{
		Kind:    query.Get("kind"),
		State:   occurrence.State(query.Get("state")),
		Name:    query.Get("name"),
		Tenant:  query.Get("tenant"),
		Trigger: countersign.Subject(query.Get("trigger")),
		After:   query.Get("after"),
	}
	if f.State == "running" { // as its tab and the command call it
		f.State = occurrence.InProgress
	}
	f.Newest = f.State == occurrence.Completed || f.State == occurrence.Cancelled
	return f
}

// A listPage is the data of list.html.
type listPage struct {
	Title, About               string
	Tabs                       []tab
	Filter                     ops.Filter
	NameLabel                  string
	HasTenant                  bool
	TriggerName, TriggerTenant string // of Filter.Trigger
	ClearURL                   string // without name, tenant and trigger; empty if there is none
	RunningURL                 string // on a list of waiting jobs
	Records                    []record
	Bulk                       []button
	Pager                      pager
}

type tab struct {
	Label, URL string
	IsCurrent  bool
}

// A pager has the links to other pages of a list. Cursors only lead forward.
type pager struct{ FirstURL, NextURL string }

func showList(r *request) (response, error) {
	f := filterOf(r.query)
	f.Limit = pageSize
	page, err := r.store.list(r.Context(), f)
	if err != nil {
		return response{}, err
	}
	kind := everyKind
	if i := slices.IndexFunc(listKinds, func(k listKind) bool { return k.kind == f.Kind }); i >= 0 {
		kind = listKinds[i]
	}
	all := f
	all.After = ""
	data := listPage{
		Title: kind.title, About: kind.about, NameLabel: kind.nameLabel, HasTenant: kind.hasTenant,
		Tabs: stateTabs(kind, all), Filter: f, Records: r.rows(page.Items), Bulk: r.bulkButtons(all, page.Items),
	}
	if f.Name != "" || f.Tenant != "" || f.Trigger != "" {
		data.ClearURL = filterLink("list", ops.Filter{Kind: f.Kind, State: f.State})
	}
	if _, names, err := f.Trigger.Parse(); err == nil && len(names) == 3 {
		data.TriggerTenant = names[1]
		data.TriggerName = inspect.Label(names[2])
	}
	if f.Kind == countersign.JobSubject && f.State == occurrence.Waiting {
		running := all
		running.State = occurrence.InProgress
		data.RunningURL = filterLink("list", running)
	}
	if f.After != "" {
		data.Pager.FirstURL = filterLink("list", all)
	}
	if page.Next != "" {
		data.Pager.NextURL = extend(filterLink("list", all), "after", page.Next)
	}
	return response{template: "list", title: kind.title, section: listLink(kind.kind), data: data}, nil
}

func stateTabs(kind listKind, f ops.Filter) []tab {
	var tabs []tab
	current := f.State
	hasDefault := kind.allLabel == ""
	for _, name := range ops.States(kind.kind) {
		f.State = occurrence.State(name)
		label := stateOf(name).Label
		isDefault := label == kind.allLabel
		hasDefault = hasDefault || isDefault
		tabs = append(tabs, tab{Label: label, URL: filterLink("list", f), IsCurrent: current == f.State || current == "" && isDefault})
	}
	if hasDefault {
		return tabs
	}
	f.State = ""
	return slices.Insert(tabs, 0, tab{Label: kind.allLabel, URL: filterLink("list", f), IsCurrent: current == ""})
}

// bulkButtons returns the actions that the items of a page offer, for all that the filter finds. Records of different kinds can
// only be retried together.
func (r *request) bulkButtons(f ops.Filter, items []ops.Item) []button {
	if !r.operator.MayAct {
		return nil
	}
	var buttons []button
	seen := map[ops.Action]bool{}
	for _, item := range items {
		for _, action := range item.Actions {
			if v := verbs[action]; v.BulkLabel != "" && !seen[action] && (f.Kind != "" || v.isRemedy) {
				seen[action] = true
				buttons = append(buttons, button{Label: v.BulkLabel, URL: bulkLink(f, action)})
			}
		}
	}
	return buttons
}
