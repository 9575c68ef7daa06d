package command

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"unicode"
)

const columnGap = 2

// A table prints rows of text. An empty cell is a dash, so that each row has all fields.
//
// In a pipe, each row is one line. On a terminal, the ids of jobs are short, and long cells go on in the next lines.
type table struct {
	out   io.Writer
	width int // of the terminal; 0 if out is none
	rows  [][]string
}

func (c *call) table(head ...string) *table {
	t := &table{out: c.out, width: c.width}
	t.row(head...)
	return t
}

func (t *table) row(cells ...string) {
	cells = slices.Clone(cells)
	for i, cell := range cells {
		if t.width > 0 {
			cell = shortenJob(cell)
		}
		cells[i] = cmp.Or(clean(cell), "-")
	}
	t.rows = append(t.rows, cells)
}

// Flush prints the table.
func (t *table) Flush() error {
	if t.width > 0 {
		return t.printWrapped()
	}
	w := tabwriter.NewWriter(t.out, 0, 8, columnGap, ' ', 0)
	for _, cells := range t.rows {
		fmt.Fprintln(w, strings.Join(cells, "\t"))
	}
	return w.Flush()
}

func (t *table) printWrapped() error {
	widths := t.columnWidths()
	var b strings.Builder
	for _, cells := range t.rows {
		if isSubject(cells[0]) && textWidth(cells[0]) > widths[0] { // it is copied into commands, so it must stay in one piece
			b.WriteString(cells[0] + "\n")
			cells[0] = ""
		}
		for slices.ContainsFunc(cells, func(rest string) bool { return rest != "" }) {
			line := ""
			for i := range cells {
				var part string
				part, cells[i] = cutLine(cells[i], widths[i])
				line += part + strings.Repeat(" ", max(widths[i]-textWidth(part), 0)+columnGap)
			}
			b.WriteString(strings.TrimRight(line, " ") + "\n")
		}
	}
	_, err := io.WriteString(t.out, b.String())
	return err
}

// columnWidths narrows the widest columns until the table fits. It first takes what breaks no word, unless that word is very long.
func (t *table) columnWidths() []int {
	widths := make([]int, len(t.rows[0]))
	words := make([]int, len(widths)) // the longest of each column
	for _, cells := range t.rows {
		for i, cell := range cells {
			widths[i] = max(widths[i], textWidth(cell))
			for word := range strings.FieldsSeq(cell) {
				if n := textWidth(word); n <= t.width/3 {
					words[i] = max(words[i], n)
				}
			}
		}
	}
	excess := columnGap*(len(widths)-1) - t.width
	for _, w := range widths {
		excess += w
	}
	for _, floors := range [][]int{words, make([]int, len(widths))} {
		for ; excess > 0; excess-- {
			widest := -1
			for i, w := range widths {
				if w > max(floors[i], 1) && (widest < 0 || w > widths[widest]) {
					widest = i
				}
			}
			if widest < 0 {
				break
			}
			widths[widest]--
		}
	}
	return widths
}

// cutLine returns the beginning of a text that fits a width, and the rest. It cuts at a space if it can, and takes at least one character.
func cutLine(text string, width int) (line, rest string) {
	used, space := 0, 0
	for at, r := range text {
		if r == ' ' {
			space = at
		}
		used += runeWidth(r)
		if used > width && at > 0 {
			at = cmp.Or(space, at)
			return text[:at], strings.TrimLeft(text[at:], " ")
		}
	}
	return text, ""
}

func textWidth(text string) (width int) {
	for _, r := range text {
		width += runeWidth(r)
	}
	return width
}

// runeWidth is how many cells of a terminal a character takes. It knows the common wide ones: East Asian scripts and emoji.
func runeWidth(r rune) int {
	isWideSymbol := (r >= 0x3000 && r <= 0x30ff) || (r >= 0xff01 && r <= 0xff60) || r >= 0x1f300
	if isWideSymbol || unicode.In(r, unicode.Han, unicode.Hangul) {
		return 2
	}
	return 1
}
