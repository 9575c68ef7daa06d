package console

import (
	"net/url"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/filterfield"
)

// Each link is only a query. The browser keeps the path, so the console needs not know where it is mounted.
const (
	overviewLink = "?page=overview"
	auditLink    = "?page=audit"
)

// link returns a query of names and values, in their order. Empty values are left out.
func link(pairs ...string) string { return "?" + strings.TrimPrefix(extend("", pairs...), "&") }

// extend adds names and values to a link.
func extend(link string, pairs ...string) string {
	for i := 0; i < len(pairs); i += 2 {
		if value := pairs[i+1]; value != "" {
			link += "&" + pairs[i] + "=" + strings.ReplaceAll(url.QueryEscape(value), "%2F", "/")
		}
	}
	return link
}

func listLink(kind string) string { return link("page", "list", "kind", kind) }

func filterLink(page string, f ops.Filter) string {
	query := link("page", page, "kind", f.Kind)
	for _, field := range filterfield.All {
		query = extend(query, field.Name, field.Format(f, linkTimeLayout))
	}
	return extend(query, "after", f.After)
}

// linkTimeLayout writes a date, and never an age. So the next page and the preview of a bulk action have the bounds of
// the page that links to them.
const linkTimeLayout = "2006-01-02 15:04:05.999999999"

func timeParameter(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(linkTimeLayout)
}

func bulkLink(f ops.Filter, action ops.Action) string {
	return extend(filterLink("bulk", f), "action", string(action))
}

// storyLink returns "" for text that is no subject, such as a cause that an application has set.
func storyLink(s countersign.Subject) string {
	if _, _, err := s.Parse(); err != nil {
		return ""
	}
	return link("page", "story", "subject", string(s))
}

func actionLink(s countersign.Subject, action ops.Action) string {
	return link("page", "action", "action", string(action), "subject", string(s))
}
