package list

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// mostReadsOfPart ends a page early if a filter passes over much, so that the cost of a page does not grow with the store.
const mostReadsOfPart = 20

// A part is one of the lists that [Read] consists of.
type part struct {
	place string // names the part in the cursor; without spaces
	list  func(ctx context.Context, after string, limit int) (items []model.Item, next string, err error)
}

// onlyIn returns the part without the items that are in another state.
func (p part) onlyIn(state string) part {
	return p.without(func(i model.Item) bool { return state != "" && i.State != state })
}

// without returns the part without some of its items.
func (p part) without(isLeftOut func(model.Item) bool) part {
	return part{p.place, func(ctx context.Context, after string, limit int) ([]model.Item, string, error) {
		items, next, err := p.list(ctx, after, limit)
		return slices.DeleteFunc(items, isLeftOut), next, err
	}}
}

// mostAtOnce returns the greatest limit of one read. Each read of jobs looks at all triggers, so a page of them takes only one.
func (p part) mostAtOnce() int {
	if p.place == countersign.JobSubject {
		return occurrence.MaxPageLimit
	}
	return record.MostOfOneRead
}

// visitParts calls visit for the first items of each part: for at most limit, so that a long part hides no other. It reports whether
// some part can have more.
func visitParts(ctx context.Context, parts []part, limit int, visit func(model.Item)) (isCut bool, err error) {
	for _, p := range parts {
		hasMore, err := p.visit(ctx, limit, visit)
		if err != nil {
			return false, err
		}
		isCut = isCut || hasMore
	}
	return isCut, nil
}

func (p part) visit(ctx context.Context, limit int, visit func(model.Item)) (hasMore bool, err error) {
	after := ""
	for range mostReadsOfPart {
		// It asks for one more than it needs, since a full page has a cursor even if nothing follows.
		items, next, err := p.list(ctx, after, min(limit+1, p.mostAtOnce()))
		if err != nil {
			return false, err
		}
		for _, i := range items {
			if limit == 0 {
				return true, nil
			}
			limit--
			visit(i)
		}
		if next == "" {
			return false, nil
		}
		after = next
	}
	return true, nil
}

// sortedPart makes a part of a list that is read as a whole. Its order is that of the subjects.
func sortedPart(place string, read func(ctx context.Context) ([]model.Item, error)) part {
	var all []model.Item
	return part{place, func(ctx context.Context, after string, limit int) (items []model.Item, next string, err error) {
		if all == nil {
			all, err = read(ctx)
			if err != nil {
				return nil, "", err
			}
			slices.SortFunc(all, compareSubjects)
		}
		first, isThere := slices.BinarySearchFunc(all, countersign.Subject(after), func(i model.Item, s countersign.Subject) int { return cmp.Compare(i.Subject, s) })
		if isThere {
			first++
		}
		items, next = firstItems(all[first:], limit)
		return slices.Clone(items), next, nil // the caller can change them
	}}
}

func compareSubjects(a, b model.Item) int { return cmp.Compare(a.Subject, b.Subject) }

// firstItems returns a page of items that are sorted by their subjects, and the cursor of the rest.
func firstItems(sorted []model.Item, limit int) (items []model.Item, next string) {
	if len(sorted) > limit {
		return sorted[:limit], string(sorted[limit-1].Subject)
	}
	return sorted, ""
}
