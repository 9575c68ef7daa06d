package command

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/countersign/countersign/internal/operating/connstring"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
)

// standardInput is the name of the input as a file.
const standardInput = "-"

func importAll(ctx context.Context, c *call) (_ bool, err error) {
	if err := c.checkNewDatabase(); err != nil {
		return false, err
	}
	in := c.in
	if len(c.args) > 0 && c.args[0] != standardInput {
		if connstring.Is(c.args[0]) && !exists(c.args[0]) {
			return false, c.misused("the database comes first, and then the file")
		}
		file, err := os.Open(c.args[0]) // before the database, so that a wrong path creates nothing
		if errors.Is(err, os.ErrNotExist) {
			return false, fmt.Errorf("%w: the last argument must be the export, and the database comes before it", err)
		}
		if err != nil {
			return false, err
		}
		defer func() { _ = file.Close() }() // it was only read
		in = file
	}
	metered := &meter{Reader: in, progress: c.progress()}
	if file, ok := in.(*os.File); ok && isRegular(file) && !c.dryRun {
		in = exportFile{metered, file}
	} else {
		in = metered
	}
	if c.dryRun {
		if err := engine.Import(ctx, memory.New().Store, in); err != nil {
			return false, err
		}
		return false, c.printResult("the export is complete; nothing was imported", result{Result: "imported", DryRun: true})
	}
	db, err := c.open(ctx, Create)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	target, err := c.engineToFill(db)
	if err != nil {
		return false, err
	}
	if err := engine.Import(ctx, target, in); err != nil || !c.json {
		return false, err
	}
	return false, c.printJSON(result{Result: "imported"})
}

func isRegular(file *os.File) bool {
	info, err := file.Stat()
	return err == nil && info.Mode().IsRegular()
}

// An exportFile lets [engine.Import] read a file twice.
type exportFile struct {
	*meter
	file *os.File
}

// Seek implements [io.Seeker].
func (f exportFile) Seek(offset int64, whence int) (position int64, err error) {
	f.bytes, err = f.file.Seek(offset, whence)
	return f.bytes, err
}
