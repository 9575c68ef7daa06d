package command

import (
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops"
)

// originOf says what has sent an outbox message, and for which tenant. It returns "" for other records, and if there is neither.
func originOf(i ops.Item) string {
	hasTenant := i.Tenant != "" && i.Tenant != countersign.DefaultScope().Namespace
	switch {
	case kindOf(i.Subject) != countersign.EffectSubject:
		return ""
	case i.IsOriginUnknown:
		return "cause and tenant unknown"
	case i.Cause != "" && hasTenant:
		return fmt.Sprintf("sent by %s, tenant %s", i.Cause, i.Tenant)
	case i.Cause != "":
		return "sent by " + string(i.Cause)
	case hasTenant:
		return "tenant " + i.Tenant
	}
	return ""
}

// titleWithOrigin returns the title of a record in a table. A column of its own would move those that scripts read.
func titleWithOrigin(i ops.Item) string {
	if origin := originOf(i); origin != "" {
		return i.Title + " (" + origin + ")"
	}
	return i.Title
}

// mostRelated is how many of a story's other records find names.
const mostRelated = 10

// noteRelated names the jobs and outbox messages of a story that are not among the records with the id.
func (c *call) noteRelated(s ops.Story, found []ops.Item) {
	related := slices.DeleteFunc(slices.Clone(s.Items), func(i ops.Item) bool {
		isWork := kindOf(i.Subject) == countersign.JobSubject || kindOf(i.Subject) == countersign.EffectSubject
		return !isWork || slices.ContainsFunc(found, func(other ops.Item) bool { return other.Subject == i.Subject })
	})
	for _, i := range related[:min(len(related), mostRelated)] {
		c.note(clean(fmt.Sprintf("  related: %s  %s  %s", i.Subject, i.State, i.Title)))
	}
	if len(related) > mostRelated {
		c.note(fmt.Sprintf("  and %d more", len(related)-mostRelated))
	}
}

// isCausedBy reports whether the causes of a record lead to a subject, as far as the items have them.
func isCausedBy(items []ops.Item, i ops.Item, cause countersign.Subject) bool {
	for range items { // applications can set causes, also in a circle
		at := slices.IndexFunc(items, func(other ops.Item) bool { return other.Subject == i.Cause })
		if i.Cause == cause || at < 0 {
			break
		}
		i = items[at]
	}
	return i.Cause == cause
}
