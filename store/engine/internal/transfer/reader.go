package transfer

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"unicode/utf8"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

var errCutOff = &countersign.MalformedError{Field: "export", Reason: "is not complete: its last line must have the number of records"}

// maxLineBytes limits a line of an export. The largest row, a projection's checkpoint, fits in base64.
const maxLineBytes = 32 << 20

// An exportReader reads the rows of an export, with one line in memory at a time.
type exportReader struct {
	lines   *bufio.Scanner
	tables  map[string]*driver.Table
	line    int // the number of the last line
	records int
}

func newExportReader(r io.Reader) *exportReader {
	text := transform.NewReader(r, unicode.BOMOverride(transform.Nop)) // Windows PowerShell saves UTF-16
	e := &exportReader{lines: bufio.NewScanner(text), tables: map[string]*driver.Table{}}
	e.lines.Buffer(nil, maxLineBytes+1)
	searched := 0 // bufio.ScanLines would search a long line from its beginning after each read
	e.lines.Split(func(data []byte, atEOF bool) (int, []byte, error) {
		if !atEOF && bytes.IndexByte(data[searched:], '\n') < 0 {
			searched = len(data)
			return 0, nil, nil
		}
		searched = 0
		return bufio.ScanLines(data, atEOF)
	})
	for _, t := range append(schema.Tables(), &schema.FormerMarkTable.Table, &schema.FormerLeaseTable.Table) {
		e.tables[t.Name] = t
	}
	return e
}

// nextLine returns the next line that is not blank, or nil at the end.
func (e *exportReader) nextLine() ([]byte, error) {
	for e.lines.Scan() && e.lines.Err() == nil {
		e.line++
		if line := bytes.TrimSpace(e.lines.Bytes()); len(line) > 0 {
			return line, nil
		}
	}
	if errors.Is(e.lines.Err(), bufio.ErrTooLong) {
		return nil, &countersign.LimitError{Field: fmt.Sprint("line ", e.line+1), Unit: "bytes", Limit: maxLineBytes, Actual: maxLineBytes + 1}
	}
	return nil, e.lines.Err()
}

func (e *exportReader) malformed(reason string) error {
	return &countersign.MalformedError{Field: fmt.Sprint("line ", e.line), Reason: fmt.Sprintf("%.300s", reason)}
}

// next returns the next row. The table is nil at the end of a complete export.
func (e *exportReader) next() (*driver.Table, []any, error) {
	text, err := e.nextLine()
	if err != nil {
		return nil, nil, err
	}
	if text == nil {
		return nil, nil, errCutOff
	}
	if !utf8.Valid(text) { // package json would change the ids silently
		return nil, nil, e.malformed("is not in UTF-8: is the file compressed, saved in another encoding, or no export?")
	}
	var line importedLine
	if err := json.Unmarshal(text, &line); err != nil {
		return nil, nil, e.malformed("is damaged or not complete: " + err.Error())
	}
	if line.Torn != "" {
		return nil, nil, e.malformed(reasonTorn)
	}
	if line.Records != nil {
		return nil, nil, e.checkEnd(*line.Records)
	}
	t, row, err := importedRow(e.tables, line)
	if err != nil {
		return nil, nil, e.malformed(err.Error())
	}
	if err := adaptNewJob(t, row); err != nil {
		return nil, nil, e.malformed(err.Error())
	}
	if err := e.checkLengths(t, row); err != nil {
		return nil, nil, err
	}
	if isStoreProperty(t, row, schema.ImportProperty) {
		return nil, nil, e.malformed("says that the exported store had only a part of an import")
	}
	e.records++
	return t, row, nil
}

// checkLengths refuses a value that no release stores. One database would keep it, and another would refuse it or cut it.
func (e *exportReader) checkLengths(t *driver.Table, row []any) error {
	for i, c := range t.Columns {
		if n := driver.BytesOf(row[i]); c.MaxBytes > 0 && n > c.MaxBytes {
			field := fmt.Sprintf("column %s of table %s in line %d", c.Name, t.Name, e.line)
			return &countersign.LimitError{Field: field, Unit: "bytes", Limit: int64(c.MaxBytes), Actual: int64(n)}
		}
	}
	return nil
}

func (e *exportReader) checkEnd(records int) error {
	if records != e.records {
		return errCutOff
	}
	more, err := e.nextLine()
	if more != nil {
		return e.malformed("follows the end of the export")
	}
	return err
}

// An importedLine is an [exportedRow], a [tornMark] or an [exportEnd].
type importedLine struct {
	Table string                     `json:"table"`
	Row   map[string]json.RawMessage `json:"row"`
	tornMark
	exportEnd
}

func importedRow(tables map[string]*driver.Table, found importedLine) (*driver.Table, []any, error) {
	t := tables[found.Table]
	switch {
	case found.Table == "":
		return nil, nil, errors.New("names no table: is the file no export?")
	case t == nil:
		return nil, nil, fmt.Errorf("names the unknown table %.80q", found.Table)
	}
	row := make([]any, len(t.Columns))
	for name := range found.Row {
		if !slices.ContainsFunc(t.Columns, func(c driver.Column) bool { return c.Name == name }) {
			return nil, nil, fmt.Errorf("names the unknown column %.80q of table %s", name, t.Name)
		}
	}
	for i, c := range t.Columns {
		text := found.Row[c.Name]
		if len(text) == 0 || string(text) == "null" {
			if !c.Optional {
				return nil, nil, fmt.Errorf("column %s of table %s has no value", c.Name, t.Name)
			}
			continue
		}
		var err error
		switch c.Type {
		case driver.Integer:
			var v int64
			err = json.Unmarshal(text, &v)
			row[i] = v
		case driver.Text:
			var v string
			err = json.Unmarshal(text, &v)
			row[i] = v
		default:
			v := []byte{}
			err = json.Unmarshal(text, &v)
			row[i] = v
		}
		if err != nil {
			return nil, nil, fmt.Errorf("column %s of table %s: %w", c.Name, t.Name, err)
		}
	}
	return t, row, nil
}
