package postgres

import (
	"context"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

var _ driver.Purger = (*guesser)(nil)

// Purge implements [driver.Purger].
func (g *guesser) Purge(ctx context.Context, purges ...driver.Purge) error {
	var statements []*pgsql.Statement
	for _, p := range purges {
		p.Found = driver.Rows{Width: len(p.Shown())}
		if p.LookUps.Len() > 0 {
			statements = append(statements, g.store.texts.Purge(p))
		}
	}
	if len(statements) == 0 {
		return nil
	}
	if err := g.prepareSending(ctx); err != nil {
		return err
	}
	g.wrote = true
	return g.run(ctx, statements...)
}
