package transfer

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"

	"github.com/countersign/countersign/internal/operating/printable"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/backfill"
	"github.com/countersign/countersign/store/engine/internal/erasure"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// An exportedRow is a line of an export. Bytes are in base64, and values that are missing are null.
type exportedRow struct {
	Table string         `json:"table"`
	Row   map[string]any `json:"row"`
}

// An exportEnd is the last line, so that an import notices if some are missing.
type exportEnd struct {
	Records *int `json:"records"`
}

// An asciiWriter escapes all but printable ASCII. Each write must be whole lines, as those of a [json.Encoder] are.
type asciiWriter struct{ io.Writer }

// Write implements [io.Writer].
func (w asciiWriter) Write(lines []byte) (int, error) {
	if _, err := w.Writer.Write(printable.ASCIILines(lines)); err != nil {
		return 0, err
	}
	return len(lines), nil
}

// Export writes all rows as JSON Lines, unless an import or an erasure is unfinished. If a second reading differs, the
// export gets a [tornMark], and the error is a [tornError].
func Export(ctx context.Context, db driver.Reader, w io.Writer) error {
	if err := CheckImport(ctx, db); err != nil {
		return err
	}
	erasures, err := erasure.Unfinished(ctx, db)
	if err != nil {
		return err
	}
	if len(erasures) > 0 {
		return &store.UnusableError{Reason: fmt.Sprintf("the erasure of %s is not finished: repeat it, or run countersign prune", erasures[0])}
	}
	out := bufio.NewWriter(w)
	encoder := json.NewEncoder(asciiWriter{out})
	encoder.SetEscapeHTML(false)
	records := 0
	written, err := readAll(ctx, db, func(t *driver.Table, row []any) error {
		records++
		return encoder.Encode(newExportedRow(t, row))
	})
	if err != nil {
		return err
	}
	current, err := readAll(ctx, db, func(*driver.Table, []any) error { return nil })
	if err != nil {
		return err
	}
	var torn error
	if !bytes.Equal(written, current) {
		torn = tornError{}
		if err := encoder.Encode(tornMark{"the store has changed during this export"}); err != nil {
			return err
		}
	}
	if err := encoder.Encode(exportEnd{&records}); err != nil {
		return err
	}
	return cmp.Or(out.Flush(), torn)
}

// readAll calls visit with each row that belongs in an export, and returns the sum of their [readingHash].
func readAll(ctx context.Context, db driver.Reader, visit func(*driver.Table, []any) error) ([]byte, error) {
	h := newReadingHash()
	for _, t := range schema.Tables() {
		for row, err := range table.Rows(ctx, db, t) {
			if err != nil {
				return nil, err
			}
			if isStoreProperty(t, row, backfill.Property) || isWorker(t, row) {
				continue
			}
			h.add(t, row)
			if err := visit(t, row); err != nil {
				return nil, err
			}
		}
	}
	return h.sum(), nil
}

func newExportedRow(t *driver.Table, row []any) exportedRow {
	line := exportedRow{t.Name, map[string]any{}}
	for i, c := range t.Columns {
		line.Row[c.Name] = row[i]
		if b, _ := row[i].([]byte); len(b) == 0 && c.Type == driver.Bytes && !c.Optional {
			line.Row[c.Name] = []byte{} // some databases return nil
		}
	}
	return line
}
