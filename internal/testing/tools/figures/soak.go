package main

import (
	"encoding/csv"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

const curvesFile = "bench/soak.svg"

// A soakRun has the columns of a CSV file that bench/soak has written. A figure that it lacks is 0.
type soakRun struct {
	backend string
	columns map[string][]float64
}

// A soakLine is a column of that file, and its line on the page.
type soakLine struct{ column, label string }

var (
	soakCosts = []soakLine{
		{"client_us", "the service's CPU time, in µs"},
		{"reference_us", "the reference computation, in µs"},
		{"writing_commits", "commits that write"},
	}
	soakSizes = []soakLine{
		{"start_p50_ms", "median time until a job starts, in ms"},
		{"live_kb", "live rows, in kB"},
		{"tables_kb", "tables on disk, in kB"},
		{"indexes_kb", "indexes on disk, in kB"},
		{"heap_kb", "the heap, in kB"},
	}
	soakTables = []table{
		soakTable("Postgres for an hour", "postgres", slices.Concat(
			[]soakLine{{"server_us", "the server's CPU time, in µs"}},
			soakCosts,
			[]soakLine{{"rows_read", "rows read"}, {"pages", "buffers touched"}, {"wal_bytes", "bytes of WAL"}},
			soakSizes,
		)),
		soakTable("SQLite for an hour", "sqlite", slices.Concat(
			soakCosts,
			[]soakLine{{"pages", "pages read from the files"}, {"wal_bytes", "bytes written to the files"}},
			soakSizes,
			[]soakLine{{"wal_file_kb", "the WAL file, in kB"}},
		)),
	}
	soakCurves = []soakLine{
		{"server_us", "Server's CPU time, µs"},
		{"client_us", "Service's CPU time, µs"},
		{"reference_us", "Reference, µs"},
		{"pages", "Buffers or pages"},
		{"live_kb", "Live rows, kB"},
		{"tables_kb", "Tables on disk, kB"},
		{"indexes_kb", "Indexes on disk, kB"},
		{"wal_file_kb", "WAL file, kB"},
	}
)

func soakTable(section, backend string, lines []soakLine) table {
	t := table{section: section, columns: []string{"before", "during the snapshot", "at the end", "growth"}}
	before := path.Join(backend, "before")
	during := path.Join(backend, "snapshot")
	end := path.Join(backend, "end")
	for _, l := range lines {
		growth := quotient(medianOf(end, l.column), medianOf(before, l.column))
		t.rows = append(t.rows, line(l.label, amount(before, l.column), amount(during, l.column), amount(end, l.column), growth))
	}
	return t
}

// reportSoak fills the soak's tables from the files in a folder, and draws its curves.
func reportSoak(folder, docs string) error {
	var runs []soakRun
	var measured results
	for _, backend := range []string{"postgres", "sqlite"} {
		r, err := readSoakRun(folder, backend)
		if err != nil {
			return err
		}
		runs = append(runs, r)
		measured = append(measured, r.means()...)
	}
	if err := updateDocs(docs, soakTables, measured); err != nil {
		return err
	}
	return writeFile(filepath.Join(docs, curvesFile), drawCurves(runs))
}

func readSoakRun(folder, backend string) (soakRun, error) {
	name := filepath.Join(folder, backend+".csv")
	text, err := os.ReadFile(name)
	if err != nil {
		return soakRun{}, err
	}
	records, err := csv.NewReader(strings.NewReader(string(text))).ReadAll()
	if err != nil {
		return soakRun{}, fmt.Errorf("%s: %w", name, err)
	}
	r := soakRun{backend: backend, columns: map[string][]float64{}}
	for i := 1; i < len(records); i++ {
		for j, column := range records[0] {
			r.columns[column] = append(r.columns[column], parseNumber(records[i][j]))
		}
	}
	// The snapshot is in the middle, so as many samples follow it as precede it.
	if from, to := r.snapshot(); from < to-from || from+to != len(records)-1 || from == to {
		return soakRun{}, fmt.Errorf("%s is not of a whole soak", name)
	}
	return r, nil
}

// snapshot returns the first sample with the snapshot, and the first one after it.
func (r soakRun) snapshot() (from, to int) {
	flags := r.columns["snapshot"]
	from = max(slices.Index(flags, 1), 0)
	to = from
	for to < len(flags) && flags[to] == 1 {
		to++
	}
	return from, to
}

// means returns those of three phases that are as long as the snapshot's.
func (r soakRun) means() results {
	from, to := r.snapshot()
	length := to - from
	var all results
	for column, values := range r.columns {
		for phase, first := range map[string]int{"before": from - length, "snapshot": from, "end": len(values) - length} {
			sum := 0.0
			for _, value := range values[first : first+length] {
				sum += value
			}
			if sum > 0 {
				all = append(all, result{path.Join(r.backend, phase), column, sum / float64(length)})
			}
		}
	}
	return all
}

// drawCurves returns an SVG document. Each panel has its own scale, which begins at 0.
func drawCurves(runs []soakRun) string {
	const width, height, scaleHeight = 174.0, 80.0, 16.0
	minutes := runs[0].columns["minute"]
	samples := float64(len(minutes))
	from, to := runs[0].snapshot()
	p := newPicture(
		fmt.Sprintf("A service under a steady load for %.0f minutes", slices.Max(minutes)),
		"A snapshot is open in the shaded time. Costs are for each message. A number is the top of its scale.",
		[]string{"Postgres", "SQLite"},
		30+scaleHeight+height,
	)
	for i, curve := range soakCurves {
		left, top := p.beginPanel(i, curve.label)
		bottom := top + scaleHeight + height
		greatest := 0.0
		for _, r := range runs {
			greatest = slices.Max(append([]float64{greatest}, r.columns[curve.column]...))
		}
		p.drawText("note", left, top+10, formatAmount(greatest))
		p.drawRect("shade", left+width*float64(from)/samples, bottom-height, width*float64(to-from)/samples, height)
		fmt.Fprintf(p, `<path class="axis" fill="none" d="M%.1f %.1fv%vh%v"/>`+"\n", left, bottom-height, height, width)
		for series, r := range runs {
			var points []string
			for j, value := range r.columns[curve.column] {
				if value > 0 {
					points = append(points, fmt.Sprintf("%.1f,%.1f", left+width*(float64(j)+0.5)/samples, bottom-height*value/greatest))
				}
			}
			fmt.Fprintf(p, `<polyline class="%s" points="%s"/>`+"\n", seriesClasses[series], strings.Join(points, " "))
		}
	}
	return p.document()
}
