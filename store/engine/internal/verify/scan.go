package verify

import (
	"context"
	"fmt"
	"math"

	"github.com/countersign/countersign/store/engine/internal/table"
)

// together calls f for the rows of a table that begin with the key. Those with a lower key belong to nothing.
func together[R any](ctx context.Context, v *verifier, s *table.Scan[R], key int64, f func(row *R)) error {
	for {
		row, err := s.Next(ctx, v.db)
		if row == nil || err != nil {
			return err
		}
		own := table.FirstKey(s.Table, row)
		if own > key {
			return nil
		}
		if v.looked(); own < key || v.rest {
			v.wrong(own, "row_without_parent", fmt.Sprintf("%s %d", s.Table.Name, own), "nothing has this key")
		} else {
			f(row)
		}
		s.Take()
		if err := v.resolveIfFull(ctx); err != nil {
			return err
		}
	}
}

// parents calls f for the rows of a table with keys from first to last, and then once for what belongs to none of them.
func parents[R any](ctx context.Context, v *verifier, t *table.Table[R], first, last int64, f func(key int64, row *R) error) error {
	for s := table.NewScan(t, first); ; s.Take() {
		row, err := s.Next(ctx, v.db)
		if err != nil {
			return err
		}
		if row == nil || table.FirstKey(t, row) > last {
			break
		}
		key := table.FirstKey(t, row)
		v.looked()
		if err := f(key, row); err != nil || key == last {
			return err
		}
		if err := v.resolveIfFull(ctx); err != nil {
			return err
		}
	}
	v.rest = true
	defer func() { v.rest = false }()
	return f(last, new(R))
}

// each calls f for all rows of a table. Unlike with [table.Each], f can call [refer].
func each[R any](ctx context.Context, v *verifier, t *table.Table[R], f func(row R)) error {
	for s := table.NewScan(t, math.MinInt64); ; s.Take() {
		row, err := s.Next(ctx, v.db)
		if row == nil || err != nil {
			return err
		}
		f(*row)
		if err := v.resolveIfFull(ctx); err != nil {
			return err
		}
	}
}

// skipTo passes over the rows with a lower key.
func skipTo[R any](ctx context.Context, v *verifier, s *table.Scan[R], key int64) error {
	for ; ; s.Take() {
		row, err := s.Next(ctx, v.db)
		if row == nil || err != nil || table.FirstKey(s.Table, row) >= key {
			return err
		}
	}
}
