package jobqueue

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A flow can have any number of receipts, and each can have a megabyte. So who needs all of them reads them in pages.

// A ReceiptQuery says which columns the pages have, and how large they are.
type ReceiptQuery struct {
	ofJobs, after *table.Query[receipt.Receipt]
}

// The queries for whole receipts, and for their keys.
var (
	WholeReceipts = newReceiptQuery(table.MaxBytes(4 << 20))
	ReceiptKeys   = newReceiptQuery(table.MaxBytes(1<<20), table.Show("event_store namespace occurrence effect"))
)

// receiptsInPage limits a page of one job. With a limit in bytes alone, Postgres would look at all further receipts for each page.
const receiptsInPage = 10_000

func newReceiptQuery(options ...table.Option) ReceiptQuery {
	return ReceiptQuery{
		ofJobs: table.With(schema.EffectReceiptsOf, options...),
		after:  table.NewQuery(schema.EffectReceiptTable, "event_store namespace occurrence", "effect", options...),
	}
}

// ReceiptRanges are the receipts of some jobs, in the order of their keys. If the first key has an effect, its range begins after that.
type ReceiptRanges []receipt.Key

// ReceiptsOf returns the ranges of the jobs that some keys name. It sorts the keys, so that MongoDB needs only one query.
func ReceiptsOf(jobs []receipt.Key) ReceiptRanges {
	slices.SortFunc(jobs, compareJobs)
	return slices.Compact(jobs)
}

func compareJobs(a, b receipt.Key) int {
	x, y := a.Namespace, b.Namespace
	return cmp.Or(cmp.Compare(x.EventStore, y.EventStore), cmp.Compare(x.Name, y.Name), cmp.Compare(a.Occurrence, b.Occurrence))
}

// After returns what follows one of the receipts.
func (r ReceiptRanges) After(last receipt.Key) ReceiptRanges {
	at, _ := slices.BinarySearchFunc(r, last, compareJobs)
	return slices.Concat(ReceiptRanges{last}, r[at+1:])
}

// ReadPage returns the first receipts of some ranges, and the ranges that are left. The reads beside it see the same state.
func (q ReceiptQuery) ReadPage(ctx context.Context, db driver.Reader, ranges ReceiptRanges, beside ...*driver.Read) (page []receipt.Receipt, rest ReceiptRanges, err error) {
	read := table.Find(q.ofJobs)
	asked := len(ranges)
	if asked == 1 || (asked > 1 && ranges[0].Effect != "") {
		read = table.Find(q.after)
		read.Limit = receiptsInPage
		asked = 1
	}
	for _, key := range ranges[:asked] {
		read.Add(receipt.Receipt{Key: key})
	}
	if err := db.Read(ctx, append(slices.Clip(beside), &read.Read)...); err != nil {
		return nil, nil, err
	}
	page = read.Rows()
	for _, r := range page {
		if _, isAsked := slices.BinarySearchFunc(ranges[:asked], r.Key, compareJobs); !isAsked {
			return nil, nil, txn.UnaskedRow(&read.Read, r.Key.Occurrence)
		}
	}
	if read.Read.Cut() || (read.Limit > 0 && len(page) == read.Limit) {
		return page, ranges.After(page[len(page)-1].Key), nil
	}
	return page, ranges[asked:], nil
}

// Each calls visit for the receipts of some ranges, until that returns false. The reads beside it go with the first page.
func (q ReceiptQuery) Each(ctx context.Context, db driver.Reader, ranges ReceiptRanges, visit func(receipt.Receipt) (goesOn bool), beside ...*driver.Read) error {
	for ; len(ranges)+len(beside) > 0; beside = nil {
		page, rest, err := q.ReadPage(ctx, db, ranges, beside...)
		if err != nil {
			return err
		}
		for _, r := range page {
			if !visit(r) {
				return nil
			}
		}
		ranges = rest
	}
	return nil
}

var namespacesAfter = table.NewQuery(schema.EffectReceiptTable, "event_store", "namespace", table.Show("event_store namespace"))

// RangesOfJobs returns where some occurrences of a queue can have receipts. Those of an application can have some in each namespace.
func RangesOfJobs(ctx context.Context, db driver.Reader, scope countersign.Scope, ids []string) (ReceiptRanges, error) {
	namespaces := []string{scope.Namespace}
	if scope.Application {
		namespaces = nil
		for after := ""; ; after = namespaces[len(namespaces)-1] {
			next := table.Find(namespacesAfter, receipt.Receipt{Key: receipt.Key{Namespace: countersign.Namespace{EventStore: scope.EventStore, Name: after}}})
			next.Limit = 1
			if err := db.Read(ctx, &next.Read); err != nil {
				return nil, err
			}
			if next.Found.Len() == 0 {
				break
			}
			namespaces = append(namespaces, next.Row(0).Key.Namespace.Name)
		}
	}
	var keys []receipt.Key
	for _, name := range namespaces {
		for _, id := range ids {
			keys = append(keys, receipt.Key{Namespace: countersign.Namespace{EventStore: scope.EventStore, Name: name}, Occurrence: id})
		}
	}
	return ReceiptsOf(keys), nil
}

// ReadJobReceipts reads what was recorded under some occurrences of a queue.
func ReadJobReceipts(ctx context.Context, db driver.Reader, scope countersign.Scope, ids ...string) ([]receipt.Receipt, error) {
	ranges, err := RangesOfJobs(ctx, db, scope, ids)
	if err != nil {
		return nil, err
	}
	read := table.Find(schema.EffectReceiptsOf)
	for _, key := range ranges {
		read.Add(receipt.Receipt{Key: key})
	}
	if err := db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	return read.Rows(), nil
}

// ReceiptByKey finds one effect receipt.
var ReceiptByKey = table.NewQuery(schema.EffectReceiptTable, "event_store namespace occurrence effect", "")
