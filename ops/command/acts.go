package command

import (
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/ops"
)

func printActs(ctx context.Context, c *call) (bool, error) {
	req := audit.ListActs{Since: c.since.time(), Limit: audit.MaxPageLimit, Newest: c.newest}
	out := table{}
	for {
		page, err := c.db.ListActs(ctx, req)
		if err != nil {
			return false, err
		}
		acts, err := ops.NameActs(ctx, c.db, page.Acts)
		if err != nil {
			return false, err
		}
		for _, a := range acts {
			if c.json {
				if err := c.printJSON(a); err != nil {
					return false, err
				}
				continue
			}
			if out.Writer == nil {
				out = c.table("TIME (UTC)", "OPERATOR", "ACTION", "SUBJECT", "REASON", "TITLE")
			}
			out.row(a.At.UTC().Format(time.DateTime), a.Operator, a.Action, string(a.Subject), a.Reason, a.Title)
		}
		if req.After = page.Next; req.After == "" {
			break
		}
	}
	if out.Writer == nil {
		if !c.json {
			fmt.Fprintln(c.out, "nothing")
		}
		return false, nil
	}
	return false, out.Flush()
}
