package console

import (
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/operating/backlog"
)

// checkRefused tells of the messages that a consumer has lately refused, or given up without a dead letter
// that can be replayed.
func (d *diagnosis) checkRefused() error {
	g := d.group
	since := d.now.Add(-deadletter.RefusalShownFor)
	if !g.RefusedAt.After(since) {
		return nil
	}
	when := formatRelative(g.RefusedAt, d.now)
	cause := backlog.Place(g.Place).DescribeRefusal()
	f := finding{
		Headline: "Messages were refused before they reached a handler",
		Note:     "The latest was refused " + when + ", because " + cause + ".",
		Advice:   "Correct the sender, and let it send the messages again. This card goes away a day after the last refusal.",
	}
	if g.Refusal == ack.Exhausted {
		f.Headline = "Messages were given up, and their work is not done"
		f.Note = "The latest was given up " + when + ", because " + cause + "."
		f.Advice = "Repair the cause. Then publish the messages again from their dead-letter destination, " +
			"or let the sender repeat them. This card goes away a day after the last one."
	}
	all := d.filterFor("refused")
	recent := all
	recent.Since = since
	if g.AtLeast || g.Refused > pageSize { // finding samples among the old refusals would take many reads
		f.Buttons = append(f.Buttons, button{Label: "See the new ones", URL: filterLink("list", recent)})
	} else if len(d.findings) == 0 { // otherwise checkStuck has shown samples
		items, err := d.firstItems(recent, maxCardSamples)
		if err != nil {
			return err
		}
		f.Samples = d.rows(items)
	}
	f.Buttons = append(f.Buttons, button{Label: "See all refused", URL: filterLink("list", all)})
	d.add(f)
	return nil
}
