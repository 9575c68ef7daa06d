package command

import (
	"context"
	"errors"
	"flag"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/operating/printable"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/digest"
	"github.com/countersign/countersign/ops/internal/wording"
)

var findCommand = command{
	name: "find", alias: "search", args: "ID", about: "Search for an id of yours, such as an order number or an idempotency key.", example: "order-42",
	min: 1, most: 1, run: find, flags: func(o *options, f *flag.FlagSet) {
		printing(o, f)
		f.BoolVar(&o.prefix, "prefix", false, "also owners, messages and deliveries whose ids begin with ID")
		f.BoolVar(&o.scan, "scan", false, "read the names of all records, and also find those that have ID as a part; use it before you erase a person, or for an old idempotency key")
	},
}

// A foundItem is a line of find in JSON.
type foundItem struct {
	ops.Item
	Verdict ops.Verdict `json:"verdict,omitzero"` // on the line of the record with which a story begins
}

func find(ctx context.Context, c *call) (bool, error) {
	all, stories, err := c.findItems(ctx, c.args[0])
	if err != nil {
		return false, err
	}
	if err := c.noteDataSubject(ctx, c.args[0], len(all) > 0); err != nil && len(all) == 0 {
		return false, err
	}
	if !c.json {
		err := c.printItems(all)
		for _, s := range stories {
			c.noteVerdict(s)
			c.noteRelated(s, all)
		}
		return false, err
	}
	for _, i := range all {
		line := foundItem{Item: i}
		if at := slices.IndexFunc(stories, func(s ops.Story) bool { return s.Items[0].Subject == i.Subject }); at >= 0 {
			line.Verdict = stories[at].Verdict
		}
		if err := c.printJSON(line); err != nil {
			return false, err
		}
	}
	return false, nil
}

// noteDataSubject says so if a text is the data subject of some records.
func (c *call) noteDataSubject(ctx context.Context, text string, isID bool) error {
	found, err := ops.EraseDataSubject(ctx, c.db, ops.Decision{DryRun: true}, text, nil)
	if errors.Is(err, countersign.ErrMalformed) || errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	if n := digest.CountRecords(found); n > 0 {
		lead := "it is no id, but"
		if isID {
			lead = "it is also"
		}
		c.note(lead + " the data subject of " + wording.Plural(n, "record") + ". To count them by their kinds:")
		c.note("  " + c.line("erase", "-dry-run", "-data-subject="+text))
	}
	return err
}

// noteVerdict prints a verdict beside the output, because scripts read each line of the table as a record.
func (c *call) noteVerdict(s ops.Story) {
	c.note(clean(s.Verdict.Text))
	at := slices.IndexFunc(s.Items, func(i ops.Item) bool { return i.Subject == s.Verdict.Subject })
	if tenant := s.Items[at].Tenant; tenant != "" && tenant != countersign.DefaultScope().Namespace { // others can have the same id
		c.note("  in the tenant " + clean(tenant))
	}
	if s.Items[at].Error != "" {
		c.note("  | " + clean(firstLine(s.Items[at].Error)))
	}
	if s.Verdict.NeedsAttention {
		subject := s.Items[0].Subject
		if s.Items[at].Cause != "" && !isCausedBy(s.Items, s.Items[at], subject) { // the story of one record lacks its siblings
			subject = s.Verdict.Subject
		}
		c.note("  to see what helps: " + c.line("show", string(subject)))
	}
}

// locate is [ops.Locate] for somebody who can read the whole database. Nothing prints the entries of its stories.
func (c *call) locate(ctx context.Context, id string) (ops.Location, error) {
	return ops.Locate(ctx, c.db, id, ops.LocateOptions{ShowOptions: ops.ShowOptions{Payloads: true, Limit: 1}, Scan: c.scan})
}

// findItems returns the records with an id, and their stories. If there are none, the id can be a subject, the beginning of a job's
// id, or a key that another system knows.
func (c *call) findItems(ctx context.Context, id string) ([]ops.Item, []ops.Story, error) {
	if call, err := c.completeCall(ctx, countersign.Subject(id)); err == nil { // otherwise the search finds nothing, and says so
		id = string(call)
	}
	var whole []ops.Item
	var err error
	switch {
	case c.scan && c.prefix:
		return nil, nil, c.misused("-scan can't be combined with -prefix")
	case c.scan:
		if whole, err = ops.Scan(ctx, c.db, id); err != nil {
			return nil, nil, err
		}
	case !c.prefix:
		if whole, err = ops.Find(ctx, c.db, id); err != nil {
			return nil, nil, err
		}
	}
	found, err := c.locate(ctx, id)
	if err != nil {
		return nil, nil, err
	}
	if found.Note != "" {
		c.note(printable.Advice(found.Note, c.program.Name))
	}
	switch {
	case len(whole) > 0:
		return whole, found.Stories, nil
	case c.scan:
		return found.Matches, found.Stories, nil
	}
	similar := found.Similar
	if !c.prefix && !isSubject(id) {
		similar = ofKind(similar, countersign.JobSubject)
	}
	switch {
	case len(similar) < len(found.Similar):
		c.note("other ids begin with it: " + c.line("find", "-prefix", id))
	case found.HasMore:
		c.note("there are more: type more of the id")
	}
	return append(found.Matches, similar...), found.Stories, nil
}
