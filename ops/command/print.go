package command

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/countersign/countersign/internal/errorgroup"
	"github.com/countersign/countersign/internal/operating/commandhook"
	"github.com/countersign/countersign/internal/operating/printable"
)

// clean replaces what could control a terminal. Stored text can have anything.
func clean(text string) string {
	var b strings.Builder
	for _, r := range text { // bytes that are no UTF-8 become U+FFFD
		if unicode.IsPrint(r) {
			b.WriteRune(r)
			continue
		}
		quoted := strconv.QuoteRune(r)
		b.WriteString(quoted[1 : len(quoted)-1])
	}
	return b.String()
}

// printJSON prints a value in one line.
func (c *call) printJSON(v any) error { return writeJSON(c.out, v) }

// printEachJSON prints each value in a line of its own.
func printEachJSON[T any](c *call, values []T) error {
	for _, v := range values {
		if err := c.printJSON(v); err != nil {
			return err
		}
	}
	return nil
}

func writeJSON(w io.Writer, v any) error {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		return err
	}
	_, err := w.Write(printable.JSONLines(b.Bytes()))
	return err
}

// printResult prints what a command has done: a sentence, or with -json the value.
func (c *call) printResult(sentence string, v any) error {
	if c.json {
		return c.printJSON(v)
	}
	_, err := fmt.Fprintln(c.out, sentence)
	return err
}

// A result is the JSON of a command that has little to say.
type result = commandhook.Result

// note prints a remark that is not part of the output.
func (c *call) note(text string) {
	if c.json {
		_ = writeJSON(c.errs, map[string]string{"note": text}) // what can't be written can't be complained about
		return
	}
	fmt.Fprintln(c.errs, text)
}

// firstLine returns the first line of a text that can be long. Of a long line it keeps both ends, because the cause of an error is last.
// Of a panic, it has the function in place of the stack.
func firstLine(text string) string {
	const ofEachEnd = 60
	message, stack := errorgroup.SplitStack(text)
	line, _, hasMoreLines := strings.Cut(message, "\n")
	if runes := []rune(line); len(runes) > 2*ofEachEnd {
		line = string(runes[:ofEachEnd]) + "…" + string(runes[len(runes)-ofEachEnd:])
	}
	if hasMoreLines || stack != "" {
		line += "…"
	}
	return line
}

// A progress prints how far long work is, now and then.
type progress struct {
	note func(text string)
	last time.Time
}

func (c *call) progress() *progress { return &progress{note: c.note, last: time.Now()} }

func (p *progress) print(format string, args ...any) {
	if time.Since(p.last) > time.Second {
		p.last = time.Now()
		p.note(fmt.Sprintf(format, args...))
	}
}

// A meter prints how much of an export was written or read.
type meter struct {
	io.Writer
	io.Reader
	*progress
	bytes int64
}

func (m *meter) count(n int, err error) (int, error) {
	m.bytes += int64(n)
	m.print("%d MB", m.bytes>>20)
	return n, err
}

// Write implements [io.Writer].
func (m *meter) Write(b []byte) (int, error) { return m.count(m.Writer.Write(b)) }

// Read implements [io.Reader].
func (m *meter) Read(b []byte) (int, error) { return m.count(m.Reader.Read(b)) }
