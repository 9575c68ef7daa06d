package sqlitedb

import (
	"context"
	sqldriver "database/sql/driver"
	"fmt"
	"slices"

	"github.com/countersign/countersign/store/driver"
)

var _ driver.Purger = (*transaction)(nil)

// Purge implements [driver.Purger].
func (t *transaction) Purge(ctx context.Context, purges ...driver.Purge) error {
	for _, p := range purges {
		p.Found = driver.Rows{Width: len(p.Shown())}
		if p.LookUps.Len() == 0 {
			continue
		}
		if err := t.setFenceOpen(ctx, true); err != nil {
			return err
		}
		if err := t.purge(ctx, p); err != nil {
			return t.fail(err)
		}
		t.written += p.Found.Len() * rowSize
	}
	return nil
}

func (t *savedTransaction) Purge(ctx context.Context, purges ...driver.Purge) error {
	if err := t.save(ctx); err != nil {
		return err
	}
	return t.transaction.Purge(ctx, purges...)
}

func (t *transaction) purge(ctx context.Context, p driver.Purge) error {
	texts := t.texts.purge(p)
	var args []any
	for i := range p.LookUps.Len() {
		args = append(args[:0], p.LookUps.Row(i)...)
		for _, bound := range p.AtMost {
			args = append(args, bound.Value)
		}
		text := texts.deleteAll
		if !p.Single() { // most builds of SQLite have no DELETE with a LIMIT
			err := t.s.query(ctx, texts.findLast, append(slices.Clip(args), int64(p.Limit-1)), func(last []sqldriver.Value) error {
				text = texts.deleteThrough
				for _, v := range last {
					args = append(args, v)
				}
				return nil
			})
			if err != nil {
				return err
			}
		}
		err := t.s.query(ctx, text, args, func(row []sqldriver.Value) error {
			found := p.Add()
			for c, v := range row {
				found[c] = v
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// purgeTexts are the statements for one look-up of a purge. Their parameters begin with that and the bounds.
type purgeTexts struct {
	deleteAll     string
	findLast      string // returns the place in the index of the row at an offset
	deleteThrough string // ends at such a place
}

// A purgeKey names one of the [purgeTexts].
type purgeKey struct {
	query         *driver.Query
	bounded, name string
}

func (t *texts) purge(p driver.Purge) (made purgeTexts) {
	var bounds, filters string // the unary plus keeps a filter from ending the scan in place of a closer end
	for _, bound := range p.AtMost {
		bounds += " AND x." + p.Table.Columns[bound.Column].Name + " <= ?"
		filters += " AND +x." + p.Table.Columns[bound.Column].Name + " <= ?"
	}
	text := func(name, format string, args ...any) string {
		return t.text(purgeKey{p.Query, bounds, name}, 1, func() string { return fmt.Sprintf(format, args...) })
	}
	rows := "{p}" + p.Table.Name + " AS x" + rangeText(p.Query)
	shown := names(p.Table, p.Shown(), "")
	made.deleteAll = text("all", "DELETE FROM %s%s RETURNING %s", rows, bounds, shown)
	if rest := p.Order()[p.Equal:]; len(rest) > 0 {
		place := names(p.Table, rest, "x.")
		made.findLast = text("last", "SELECT %s FROM %s%s ORDER BY %[1]s LIMIT 1 OFFSET ?", place, rows, bounds)
		made.deleteThrough = text("through", "DELETE FROM %s%s AND (%s) <= %s RETURNING %s",
			rows, filters, place, marks(len(rest), 1), shown)
	}
	return made
}
