package list

import (
	"context"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// Each read of jobs looks into all queues. So many of them make it about twice as dear, and a page gets fewer reads.
const queuesOfOneRead = 100

// sparsePlaces are the parts of the default list that leave out most of what they read.
var sparsePlaces = []string{"delivery/" + string(ack.TerminalFailure), "delivery/" + record.StateRefused, string(jobwait.InDoubt)}

// mostReads returns after how many reads of a part a page ends, although it is not full.
func (p part) mostReads(f model.Filter, queues int) int {
	if readsFar(f) {
		return 1
	}
	if p.place != countersign.JobSubject {
		return mostReadsOfPart
	}
	return max(mostReadsOfPart/(1+queues/queuesOfOneRead), 1)
}

// readParts fills a page from one part after another. queues is in how many queues the parts look.
func readParts(ctx context.Context, parts []part, f model.Filter, queues int) (page []model.Item, next string, err error) {
	place, after, _ := strings.Cut(f.After, " ")
	if f.After != "" {
		first := slices.IndexFunc(parts, func(p part) bool { return p.place == place })
		if first < 0 {
			return nil, "", record.ErrCursor
		}
		parts = parts[first:]
	}
	page = []model.Item{}
	for _, p := range parts {
		mostReads := p.mostReads(f, queues)
		hasNoIndexOfTenants := p.place == countersign.EffectSubject || p.place == placeOfNewJobs
		mayPassOver := mayPassOver(f) || (f.Tenant != "" && hasNoIndexOfTenants) || slices.Contains(sparsePlaces, p.place)
		for reads := 0; reads == 0 || after != ""; reads++ {
			hasReadEnough := reads >= mostReads && (mayPassOver || len(page) > 0)
			if len(page) == f.Limit || hasReadEnough {
				return page, p.place + " " + after, nil
			}
			room := min(f.Limit-len(page), p.mostAtOnce())
			length := room
			if f.Error != "" { // fewer reads are longer, so that a page gets as far
				length = min(room*mostReadsOfPart/mostReads, p.mostAtOnce())
			}
			items, next, err := p.readMatches(ctx, f, after, length, room)
			if err != nil {
				return nil, "", err
			}
			page = append(page, items...)
			after = next
		}
	}
	return page, "", nil
}

// readMatches reads up to length records, and returns at most room of those that pass [MatchesItem]. A cursor exists
// only for the end of a read. So if too many match, it reads again, and stops before the first one for which there is
// no room.
func (p part) readMatches(ctx context.Context, f model.Filter, after string, length, room int) ([]model.Item, string, error) {
	for {
		items, next, err := p.list(ctx, after, length)
		if err != nil {
			return nil, "", err
		}
		var matches []model.Item
		end := slices.IndexFunc(items, func(i model.Item) bool {
			if MatchesItem(f, i) {
				matches = append(matches, i)
			}
			return len(matches) > room
		})
		if end < 0 {
			return matches, next, nil
		}
		length = end // less than before, and at least room
	}
}
