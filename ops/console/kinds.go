package console

import (
	"cmp"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
)

// A listKind is a kind of records that has a list.
type listKind struct {
	kind      string // as in [ops.Filter]
	title     string
	one       string // what operators call a record
	key       string // of its shortcut
	about     string
	nameLabel string // what Filter.Name means
	allLabel  string // what the empty state means; it can be the label of another state
	hasTenant bool
	hasTimes  bool // its records have a time to filter by
	isUsed    func(inspect.Usage) bool

	// These are only set for a list that has a part of its kind.
	icon   string
	name   string   // as in [ops.Filter]
	states []string // of its tabs; the first is its default
}

// link returns the link of the menu that leads to the list.
func (k listKind) link() string {
	f := ops.Filter{Kind: k.kind, Name: k.name}
	if k.states != nil {
		f.State = occurrence.State(k.states[0])
	}
	return filterLink("list", f)
}

const needsAttention = "Needs attention"

var listKinds = []listKind{
	{
		kind: countersign.JobSubject, title: "Jobs", one: "job", key: "j", hasTimes: true, nameLabel: "Job kind", allLabel: needsAttention, hasTenant: true,
		about:  "Jobs and flows. A quarantined job waits for your decision, and a held one for what its error says.",
		isUsed: func(u inspect.Usage) bool { return u.Jobs },
	},
	{
		kind: countersign.EffectSubject, title: "Outbox", one: "outbox message", key: "e", hasTimes: true, nameLabel: "Kind of message", allLabel: "Parked", hasTenant: true,
		about:  "Outbox messages that are not sent yet. A parked one waits for your decision.",
		isUsed: func(u inspect.Usage) bool { return u.Effects },
	},
	{
		kind: countersign.DeliverySubject, title: "Calls", one: "call", key: "d", hasTimes: true, nameLabel: "Gate", allLabel: needsAttention,
		about:  "Calls to other systems, and incoming messages, whose outcome is open.",
		isUsed: func(u inspect.Usage) bool { return u.Deliveries },
	},
	{
		kind: countersign.PartitionSubject, title: "Partitions", one: "partition", key: "p", nameLabel: "Observer", allLabel: needsAttention, hasTenant: true,
		about:  "The owners or sources of events at which a read model fails. Its lag and its progress are under Read models.",
		isUsed: func(u inspect.Usage) bool { return u.Observers },
	},
	{
		kind: countersign.TriggerSubject, title: "Job kinds", one: "job kind", key: "t", nameLabel: "Job kind", allLabel: "All", hasTenant: true,
		about:  "While a job kind is paused, none of its jobs begins.",
		isUsed: func(u inspect.Usage) bool { return u.Jobs },
	},
	{
		kind: countersign.ScheduleSubject, title: "Schedules", one: "schedule", key: "s", nameLabel: "Job kind", allLabel: "All", hasTenant: true,
		about:  "Cron schedules, which enqueue jobs at fixed times.",
		isUsed: func(u inspect.Usage) bool { return u.Schedules },
	},
	{
		kind: countersign.OwnerSubject, title: "Owners", one: "owner", key: "u", nameLabel: "Id begins with", allLabel: "All",
		about:  "Durable owners, such as orders or accounts. The page of each has its messages and its events.",
		isUsed: func(u inspect.Usage) bool { return u.Owners },
	},
}

var everyKind = listKind{title: needsAttention, about: "Everything that has stopped, and waits for a decision.", nameLabel: "Name", allLabel: "All", hasTimes: true}

var (
	flowList = listKind{
		kind: countersign.JobSubject, name: inspect.AllFlows, title: "Flows", icon: "flow", key: "f", hasTimes: true, nameLabel: "Flow", allLabel: needsAttention, hasTenant: true,
		about:  "Workflows of several steps. A held flow waits for what its error says.",
		isUsed: func(u inspect.Usage) bool { return u.Jobs }, // no index tells flows from other jobs
	}
	deadLetterList = listKind{
		kind: countersign.DeliverySubject, states: []string{stateDeadLetter, stateReplaying}, title: "Dead letters", icon: "message", key: "l", hasTimes: true, nameLabel: "Handler",
		about:  "The dead-letter queue (DLQ): incoming messages that could not be handled. Fix the cause, and then replay them.",
		isUsed: func(u inspect.Usage) bool { return u.Deliveries },
	}
)

// listOf returns the list to which a filter belongs.
func listOf(f ops.Filter) listKind {
	switch {
	case f.Kind == flowList.kind && inspect.NamesFlows(f.Name):
		return flowList
	case f.Kind == deadLetterList.kind && slices.Contains(deadLetterList.states, string(f.State)):
		return deadLetterList
	}
	return listKindOf(f.Kind)
}

// menuLists returns all lists in the order of the menu. A part of a kind follows that kind.
func menuLists() (lists []listKind) {
	for _, k := range listKinds {
		lists = append(lists, k)
		for _, part := range []listKind{flowList, deadLetterList} {
			if part.kind == k.kind {
				lists = append(lists, part)
			}
		}
	}
	return lists
}

// listKindOf returns everyKind for a kind that has no list.
func listKindOf(kind string) listKind {
	if i := slices.IndexFunc(listKinds, func(k listKind) bool { return k.kind == kind }); i >= 0 {
		return listKinds[i]
	}
	return everyKind
}

// kindName returns what operators call a record with this kind of subject.
func kindName(kind string) string { return cmp.Or(listKindOf(kind).one, kind) }
