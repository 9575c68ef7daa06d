package command

import (
	"context"
	"errors"
	"io"

	"github.com/countersign/countersign/internal/operating/commandhook"
)

func migrate(ctx context.Context, c *call) (bool, error) {
	if err := c.checkNewDatabase(); err != nil {
		return false, err
	}
	if c.program.isBuiltin() {
		return false, commandhook.Of(&c.program).Migrate(ctx, c.migration())
	}
	db, err := c.open(ctx, Create)
	if err != nil {
		return false, err
	}
	// The backend does not say whether it has changed anything.
	return false, errors.Join(c.printResult("the tables are now up to date", result{Result: "migrated"}), db.Close())
}

// migration returns what the hook needs of the call.
func (c *call) migration() commandhook.Migration {
	return commandhook.Migration{
		Database: c.database,
		Tables:   c.tables,
		DryRun:   c.dryRun,
		Shard:    c.shard,
		Backfill: c.backfill,
		Open:     func(ctx context.Context) (io.Closer, error) { return c.open(ctx, Read) },
		Create:   func(ctx context.Context) (io.Closer, error) { return c.open(ctx, Create) },
		Print:    func(sentence string, r result) error { return c.printResult(sentence, r) },
		Note:     c.note,
		Misused:  c.misused,
	}
}
