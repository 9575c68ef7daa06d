package transfer

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash"
	"io"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/operating/printable"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/backfill"
	"github.com/countersign/countersign/store/engine/internal/erasure"
	"github.com/countersign/countersign/store/engine/internal/importguard"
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
	if err := importguard.CheckImport(ctx, db); err != nil {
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

// An export reads page by page, so a commit beside it can be in one table and missing from another: the export is torn.
// A second reading finds that out. A snapshot would be consistent, but would lose the later commits of a forgotten
// writer in silence.

// A tornMark is the line before the end of a torn export. Without it, the file is a complete export.
type tornMark struct {
	Torn string `json:"torn"`
}

// A tornError says that an export has got a [tornMark].
type tornError struct{}

func (tornError) Error() string {
	return "countersign: the store has changed during the export, so the file is marked as torn, and import refuses it: " +
		"stop all writers, and export again"
}

// Is reports whether target is the error's kind.
func (tornError) Is(target error) bool { return target == countersign.ErrConflict }

// reasonTorn is an import's refusal of the line with a [tornMark].
const reasonTorn = "marks the export as torn: the store has changed while it was read, so work can be lost or repeated. " +
	"Stop all writers, and export again. If nothing better exists, delete that line, import the file, and run verify"

// A readingHash is the hash of one reading of a store. It leaves out what idle processes write too, because no other
// row depends on that: the leases of observers, and the times and progress of retention.
type readingHash struct {
	hash   hash.Hash
	buffer []byte
}

func newReadingHash() *readingHash { return &readingHash{hash: sha256.New()} }

func (h *readingHash) add(t *driver.Table, row []any) {
	if t == &schema.PropertyTable.Table && strings.HasPrefix(row[0].(string), "retention ") {
		return
	}
	h.addText(t.Name)
	for i, c := range t.Columns {
		if t == &schema.ObserverTable.Table && (c.Name == "lease_until" || c.Name == "holder" || c.Name == "fence") {
			continue
		}
		switch value := row[i].(type) {
		case int64:
			h.addHead('i', value)
		case string:
			h.addText(value)
		case []byte:
			h.addHead('b', int64(len(value)))
			h.hash.Write(value)
		default:
			h.addHead('-', 0)
		}
	}
}

// addHead adds the type of a value, and its length or the value itself.
func (h *readingHash) addHead(kind byte, n int64) {
	h.buffer = binary.AppendVarint(append(h.buffer[:0], kind), n)
	h.hash.Write(h.buffer)
}

func (h *readingHash) addText(text string) {
	h.addHead('t', int64(len(text)))
	_, _ = io.WriteString(h.hash, text) // a hash never fails
}

func (h *readingHash) sum() []byte { return h.hash.Sum(nil) }
