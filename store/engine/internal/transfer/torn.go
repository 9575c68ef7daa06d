package transfer

import (
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"io"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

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
