package command

import (
	"context"
	"flag"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops"
)

var findCommand = command{
	name: "find", args: "ID", about: "Find the records that have an id of yours, such as the number of an order.", example: "order-42",
	min: 1, most: 1, run: find, flags: func(o *options, f *flag.FlagSet) {
		printing(o, f)
		f.BoolVar(&o.prefix, "prefix", false, "also owners, messages and deliveries whose ids begin with ID")
		f.BoolVar(&o.scan, "scan", false, "read the names of all records, and also find those that have ID as a part; use it before you erase a person")
	},
}

func find(ctx context.Context, c *call) (bool, error) {
	all, err := c.findItems(ctx, c.args[0])
	if err != nil {
		return false, err
	}
	if !c.json {
		return false, c.printItems(all)
	}
	for _, i := range all {
		if err := c.printJSON(i); err != nil {
			return false, err
		}
	}
	return false, nil
}

// findItems returns the records with an id. If there are none, the id can be a subject, or the beginning of a job's id.
func (c *call) findItems(ctx context.Context, id string) ([]ops.Item, error) {
	switch {
	case c.scan && c.prefix:
		return nil, c.misused("-scan can't be combined with -prefix")
	case c.scan:
		return ops.Scan(ctx, c.db, id)
	case !c.prefix:
		whole, err := ops.Find(ctx, c.db, id)
		if err != nil || len(whole) > 0 {
			return whole, err
		}
	}
	page, err := ops.Search(ctx, c.db, id)
	if err != nil {
		return nil, err
	}
	found := page.Items
	if !c.prefix && !isSubject(id) {
		found = ofKind(found, countersign.JobSubject)
	}
	switch {
	case len(found) < len(page.Items):
		c.note("other ids begin with it: " + c.line("find", "-prefix", id))
	case page.Next != "":
		c.note("there are more: type more of the id")
	}
	return found, nil
}
