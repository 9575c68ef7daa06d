package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// A page is the lines of the two files that have figures, one file after the other. No heading with a table is in both.
type page struct {
	lines       []string
	manualLines int // how many of them are from manualFile
}

func readPage(docs string) (*page, error) {
	manual, errOfManual := os.ReadFile(filepath.Join(docs, manualFile))
	details, errOfDetails := os.ReadFile(filepath.Join(docs, detailsFile))
	lines := strings.Split(string(manual), "\n")
	p := &page{lines: slices.Concat(lines, strings.Split(string(details), "\n")), manualLines: len(lines)}
	return p, errors.Join(errOfManual, errOfDetails)
}

func (p *page) write(docs string) error {
	return errors.Join(
		writeFile(filepath.Join(docs, manualFile), strings.Join(p.lines[:p.manualLines], "\n")),
		writeFile(filepath.Join(docs, detailsFile), strings.Join(p.lines[p.manualLines:], "\n")),
	)
}

// A pageRow is a line of a table, below its header.
type pageRow struct {
	line    int
	section string
	headers []string
	cells   []string
}

func (p *page) rows() []pageRow {
	var rows []pageRow
	var section string
	var headers []string
	for i, line := range p.lines {
		switch {
		case strings.HasPrefix(line, "#"):
			section = strings.TrimLeft(line, "# ")
		case !strings.HasPrefix(line, "|"):
			headers = nil
		case headers == nil:
			headers = splitCells(line)
		case !strings.HasPrefix(line, "|-"):
			rows = append(rows, pageRow{line: i, section: section, headers: headers, cells: splitCells(line)})
		}
	}
	return rows
}

func splitCells(line string) []string {
	cells := strings.Split(strings.TrimSuffix(strings.TrimPrefix(line, "|"), "|"), "|")
	for i, c := range cells {
		cells[i] = strings.TrimSpace(c)
	}
	return cells
}

func joinCells(cells ...string) string {
	return strings.ReplaceAll("| "+strings.Join(cells, " | ")+" |", "|  |", "| |")
}

// findRow returns the row of a table that has a label in its first column.
func (p *page) findRow(t table, label string) (pageRow, error) {
	for _, r := range p.rows() {
		isWhole := len(r.cells) == len(r.headers)
		lacks := func(column string) bool { return !slices.Contains(r.headers, column) }
		if r.section == t.section && r.cells[0] == label && isWhole && !slices.ContainsFunc(t.columns, lacks) {
			return r, nil
		}
	}
	return pageRow{}, fmt.Errorf("the section %q has no row %q with the columns %q", t.section, label, t.columns)
}

// cell returns the text in a column, or nothing if the row's table has no such column.
func (r pageRow) cell(column string) string {
	if i := slices.Index(r.headers, column); i >= 0 {
		return r.cells[i]
	}
	return ""
}

// fill writes the figures into their cells, and reports every one that is missing.
func (p *page) fill(tables []table, measured results) error {
	var failures error
	for _, t := range tables {
		for _, r := range t.rows {
			failures = errors.Join(failures, p.fillRow(t, r, measured))
		}
	}
	return failures
}

func (p *page) fillRow(t table, r row, measured results) error {
	found, err := p.findRow(t, r.label)
	if err != nil {
		return err
	}
	for i, c := range r.cells {
		if c == nil {
			continue
		}
		text, err := c(measured)
		if err != nil {
			return err
		}
		found.cells[slices.Index(found.headers, t.columns[i])] = text
	}
	p.lines[found.line] = joinCells(found.cells...)
	return nil
}

// parseNumber returns the value of a figure, or 0 for a text that is no number.
func parseNumber(text string) float64 {
	value, _ := strconv.ParseFloat(strings.ReplaceAll(text, ",", ""), 64)
	return value
}
