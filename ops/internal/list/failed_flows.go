package list

import (
	"context"
	"slices"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// No index has the failed flows, so a list finds them among the completed ones.
const (
	// reachOfPage is as many flows as the console's last hour counts exactly, so that its number leads to them.
	reachOfPage = occurrence.MaxPageLimit

	searchGrowth = 16 // from one read of a search to the next
)

// readsFar reports whether a filter asks for a short page of the newest failed flows. Such a page is one read that goes
// far, instead of many short ones.
func readsFar(f model.Filter) bool {
	return f.State == record.StateFailed && f.Newest && f.Limit > 0 && f.Limit < record.MostOfOneRead
}

// reachOf returns how many flows a read may look at.
func reachOf(req inspect.ListJobs, f model.Filter) int {
	if readsFar(f) {
		return reachOfPage
	}
	return req.Limit
}

// searchFailedFlows returns at most req.Limit failed flows from the next reach flows. It begins with a short read,
// which is enough if most flows fail, and repeats it with more flows. A cursor exists only for the end of a read. So if
// a read has too many failed flows, the next one stops before the first for which there is no room.
func searchFailedFlows(ctx context.Context, r inspect.Reader, req inspect.ListJobs, reach int) (occurrence.Page, error) {
	room := req.Limit
	for {
		page, err := r.ListJobs(ctx, req)
		if err != nil {
			return occurrence.Page{}, err
		}
		var failed []occurrence.Occurrence
		end := slices.IndexFunc(page.Occurrences, func(o occurrence.Occurrence) bool {
			if isFailedFlow(o) {
				failed = append(failed, o)
			}
			return len(failed) > room
		})
		switch {
		case end >= 0:
			reach = end // less than before, and at least room
		case len(failed) == room || page.Next == "" || req.Limit >= reach:
			return occurrence.Page{Occurrences: failed, Next: page.Next}, nil
		}
		req.Limit = min(req.Limit*searchGrowth, reach)
	}
}

// isFailedFlow reports whether a completed job is that of a failed flow. An ordinary job keeps the error of an earlier
// attempt after it has succeeded.
func isFailedFlow(o occurrence.Occurrence) bool {
	return jobstep.IsFlow(o.Trigger) && o.LastError != "" && o.LastError != inspect.UnknownEnd
}
