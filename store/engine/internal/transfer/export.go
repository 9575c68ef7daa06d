package transfer

import (
	"bufio"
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

// A printableWriter escapes control characters. Each write must be whole lines of JSON, as those of a [json.Encoder] are.
type printableWriter struct{ io.Writer }

// Write implements [io.Writer].
func (w printableWriter) Write(lines []byte) (int, error) {
	if _, err := w.Writer.Write(printable.JSONLines(lines)); err != nil {
		return 0, err
	}
	return len(lines), nil
}

// Export writes all rows as JSON Lines, unless an import or an erasure is unfinished.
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
	encoder := json.NewEncoder(printableWriter{out})
	encoder.SetEscapeHTML(false)
	records := 0
	for _, t := range schema.Tables() {
		for row, err := range table.Rows(ctx, db, t) {
			if err != nil {
				return err
			}
			if isStoreProperty(t, row, backfill.Property) || isWorker(t, row) {
				continue
			}
			line := exportedRow{t.Name, map[string]any{}}
			for i, c := range t.Columns {
				line.Row[c.Name] = row[i]
				if b, _ := row[i].([]byte); len(b) == 0 && c.Type == driver.Bytes && !c.Optional {
					line.Row[c.Name] = []byte{} // some databases return nil
				}
			}
			if err := encoder.Encode(line); err != nil {
				return err
			}
			records++
		}
	}
	if err := encoder.Encode(exportEnd{&records}); err != nil {
		return err
	}
	return out.Flush()
}
