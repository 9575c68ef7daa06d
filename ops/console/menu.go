package console

import (
	"cmp"
	"context"
	"sync/atomic"

	"github.com/countersign/countersign/internal/inspect"
)

// allUsed is the usage of a store that can't tell: no section is hidden on a guess.
var allUsed = inspect.Usage{Jobs: true, Schedules: true, Effects: true, Deliveries: true, Observers: true, Owners: true}

// A menu leaves out the sections that a store has no records for.
//
// It remembers only that a section is used, and looks for the others on each page. So a section appears with its first record, stays
// when retention deletes its last one, and costs nothing from then on.
type menu struct {
	known atomic.Pointer[inspect.Usage] // nil before the first page; a field that is true stays true
}

type menuItem struct {
	Heading, Icon, Label, Key, URL string
	IsCurrent                      bool
}

// usage returns the sections to show. If the store does not answer, these are all.
func (m *menu) usage(ctx context.Context, s operatorStore) inspect.Usage {
	if s.hasTenant() { // the store's usage is that of all tenants
		usage := allUsed
		usage.Owners = s.shown.ShowsOwner != nil
		return usage
	}
	before := m.known.Load()
	var known inspect.Usage
	if before != nil {
		known = *before
	}
	if known == allUsed {
		return known
	}
	usage, err := s.usage(ctx, known)
	if err != nil {
		return allUsed
	}
	m.known.CompareAndSwap(before, &usage) // if another page was first, the next one finds again what this one has found
	return usage
}

// menuItems always has the current section, so that a page that is opened by its URL has its place.
func menuItems(usage inspect.Usage, section string, hasTenant bool) []menuItem {
	items := []menuItem{
		{Icon: "overview", Label: "Overview", Key: "o", URL: overviewLink},
		{Icon: "alert", Label: everyKind.title, Key: "n", URL: listLink("")},
	}
	if !hasTenant {
		items = append(items,
			menuItem{Icon: "process", Label: "Processes", Key: "w", URL: processesLink},
			menuItem{Icon: "database", Label: "Storage", Key: "b", URL: storageLink},
		)
	}
	if usage.Observers || section == readModelsLink {
		items = append(items, menuItem{Icon: "read-model", Label: readModelsTitle, Key: "r", URL: readModelsLink})
	}
	heading := "Records"
	for _, k := range menuLists() {
		if k.isUsed(usage) || k.link() == section {
			items = append(items, menuItem{Heading: heading, Icon: cmp.Or(k.icon, k.kind), Label: k.title, Key: k.key, URL: k.link()})
			heading = ""
		}
	}
	items = append(items, menuItem{Heading: "Operators", Icon: "act", Label: "Audit log", Key: "a", URL: auditLink})
	for i := range items {
		items[i].IsCurrent = items[i].URL == section
	}
	return items
}
