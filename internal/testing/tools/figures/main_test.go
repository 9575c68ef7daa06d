package main

import (
	"encoding/xml"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const root = "../../../.."

func readFile(t *testing.T, folder, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(folder, name))
	require.NoError(t, err)
	return string(text)
}

// copyOfDocs returns a folder with the repository's page.
func copyOfDocs(t *testing.T) string {
	t.Helper()
	t.Chdir(root)
	docs := t.TempDir()
	require.NoError(t, copyPage(docs))
	return docs
}

func pageIn(t *testing.T, docs string) *page {
	t.Helper()
	p, err := readPage(docs)
	require.NoError(t, err)
	return p
}

func TestChartsFollowThePage(t *testing.T) {
	docs := copyOfDocs(t)
	require.NoError(t, updateDocs(docs, nil, nil))
	for _, name := range []string{manualFile, detailsFile, chartFile, fleetChartFile} {
		assert.Equal(t, readFile(t, docsFolder, name), readFile(t, docs, name), "run go run ./internal/testing/tools/figures -draw")
	}
}

func TestEachFigureOfThePageHasOnePart(t *testing.T) {
	p := pageIn(t, copyOfDocs(t))
	type position struct {
		line   int
		column string
	}
	fillers := map[position]int{}
	tables := slices.Clone(soakTables)
	for _, part := range allParts {
		tables = append(tables, part.tables...)
	}
	for _, table := range tables {
		for _, r := range table.rows {
			found, err := p.findRow(table, r.label)
			require.NoError(t, err)
			for i, c := range r.cells {
				if c != nil {
					fillers[position{found.line, table.columns[i]}]++
				}
			}
		}
	}
	isFigure := regexp.MustCompile(`^-?\d`)
	for _, r := range p.rows() {
		for _, column := range r.headers[1:] {
			if isFigure.MatchString(r.cell(column)) {
				assert.Equal(t, 1, fillers[position{r.line, column}], "line %d, column %q", r.line+1, column)
			}
		}
	}
}

func TestPageNamesEveryPart(t *testing.T) {
	text := readFile(t, copyOfDocs(t), detailsFile)
	for _, p := range allParts {
		assert.Contains(t, text, "`"+p.name+"`")
	}
}

const outboxOutput = `pkg: example.com/bench
BenchmarkRelay/backlog/batch=100-2    	       3	     900 msgs/s	         0.5012 x-watermill
BenchmarkRelay/backlog/batch=100-2    	       3	     900 msgs/s	         0.9 x-watermill
BenchmarkRelay/backlog/batch=100-2    	       3	     900 msgs/s	         0.7 x-watermill
BenchmarkRelay/backlog/batch=1000-2   	a line of a log
       3	     900 msgs/s	         12.34 x-watermill
BenchmarkRelay/live/batch=100-2       	       3	     900 msgs/s	         1.001 x-watermill
BenchmarkRelay/keys/batch=100-2       	       3	     900 msgs/s	         0.25 x-watermill
BenchmarkRelay/slow/batch=1000-2      	       3	     900 msgs/s	         5.8 x-watermill
BenchmarkRelayAtRate/countersign-0-2  	       1	     500 server-µs	300 client-µs	800 cpu-µs	12 ms-p50
BenchmarkRelayAtRate/watermill-0-2    	       1	     250 server-µs	150 client-µs	400 cpu-µs	7 ms-p50
PASS
`

func TestPartFillsItsCells(t *testing.T) {
	docs := copyOfDocs(t)
	require.NoError(t, updateDocs(docs, outboxPart.tables, parseOutput(outboxOutput)))
	var figures []string
	for _, filled := range outboxPart.tables {
		for _, r := range filled.rows {
			cells := cellsOf(t, docs, filled, r.label)
			figures = append(figures, cells[len(cells)-1])
		}
	}
	assert.Equal(t, []string{"0.25", "5.8", "0.50", "0.70", "12.3", "1.00", "250", "150", "7.0"}, figures)
}

func TestLanguageRatiosCompareEachWorkerWithItsPeer(t *testing.T) {
	docs := copyOfDocs(t)
	var measured results
	for side, throughput := range map[string]float64{
		"python-plain": 300, "procrastinate-plain": 200, "python-async": 600, "procrastinate-async": 300,
		"typescript": 500, "graphile": 400, "graphile-small-batches": 1000,
		"typescript-tuned": 1500, "graphile-large-batches": 2000,
	} {
		measured = append(measured, result{languageWork + side + "/round=1", "jobs/s", throughput})
	}
	ratios := languagesPart.tables[1]
	require.NoError(t, updateDocs(docs, []table{ratios}, measured))
	var got []string
	for _, r := range ratios.rows {
		found, err := pageIn(t, docs).findRow(ratios, r.label)
		require.NoError(t, err)
		got = append(got, found.cell("ratio"))
	}
	assert.Equal(t, []string{"1.50", "2.00", "1.25", "0.50", "0.75"}, got)
}

func TestMissingResultChangesNoFile(t *testing.T) {
	docs := copyOfDocs(t)
	output := strings.ReplaceAll(outboxOutput, "live", "other")
	require.ErrorContains(t, updateDocs(docs, outboxPart.tables, parseOutput(output)), "bench/Relay/live/batch=100 has not reported x-watermill")
	assert.Equal(t, pageIn(t, docsFolder), pageIn(t, docs))
	assert.NoFileExists(t, filepath.Join(docs, chartFile))
}

func TestLogsOfClustersAreResults(t *testing.T) {
	assert.Equal(t, results{
		{"shards/2/its name, 1 callers", "operations", 6.1},
		{"shards/2/its name, 1 callers", "no-ops", 0.5},
		{"shards/4/owners", "share", 1.04},
		{"shards/4/owners", "share", 1.08},
		{"chaos/kill -9: replica set", "first write", 0.5},
		{"chaos/kill -9: replica set", "interrupted message", 87.5},
		{"chaos/kill -9: replica set", "slowest item", 90},
	}, parseOutput(`    a_test.go:1: | 2 shards | its name, 1 callers | 64 calls | 0 two-phase | 6.1 operations | 0.5 no-ops | find 2.0 | singleShard 1.0 |
    a_test.go:2: | 4 shards | 1000 owners | documents [1 2 3 4]: 1.04 | writes [1 2 3 4]: 1.08 |
    a_test.go:3: 1m2s, 450 messages: kill -9: replica set
    a_test.go:4:     first write after 500ms, every kind of work after 3s, interrupted message after 1m27.5s, mended after 2m0s, slowest item 1m30s
`))
}

func TestFormats(t *testing.T) {
	assert.Equal(t, []string{"0.19", "4.0", "47", "1,613"}, []string{formatAmount(0.186), formatAmount(4.02), formatAmount(47.2), formatAmount(1613)})
	assert.Equal(t, []string{"930", "15,000", "1,200,000"}, []string{formatRate(934), formatRate(14_612), formatRate(1_234_567)})
}

// cellsOf returns the figures of a row of the page in docs.
func cellsOf(t *testing.T, docs string, of table, label string) []string {
	t.Helper()
	found, err := pageIn(t, docs).findRow(of, label)
	require.NoError(t, err)
	return found.cells[1:]
}

func TestLifeFillsItsTablesAndTheChart(t *testing.T) {
	docs := copyOfDocs(t)
	var measured results
	for name, value := range map[string]float64{
		"steady/countersign": 100, "steady/river": 50, "steady/river-tuned": 200, "steady/kept": 120,
		"no-ids/countersign": 100, "no-ids/river": 150,
		"stored-1x/countersign": 100, "stored-10x/countersign": 110, "stored-1x/river": 200, "stored-10x/river": 220,
		"full/countersign-1": 1500, "full/countersign-2": 2000, "full/countersign-3": 9000,
		"full/river": 1000, "full/river-5ms": 2500, "full/river-tuned-2ms": 3000, "full/river-tuned-20ms": 4000,
		"full-ids/countersign-1": 1200, "full-ids/kept-1": 1000, "full-ids/river": 400, "full-ids/river-5ms": 1600,
	} {
		for _, unit := range []string{"messages/s", "stored", "deleted-%"} {
			measured = append(measured, result{life + name, unit, value})
		}
		for _, c := range lifeCosts {
			measured = append(measured, result{life + name, c.unit, value})
		}
	}
	require.NoError(t, updateDocs(docs, lifePart.tables, measured))
	assert.Equal(t, []string{"100", "120", "50", "200"}, cellsOf(t, docs, steadyTable, walCost.label))
	assert.Equal(t, []string{"100", "110", "1.10", "200", "220", "2.00"}, cellsOf(t, docs, storedTable(), walCost.label))
	assert.Equal(t, []string{"4,000", "1,600"}, cellsOf(t, docs, fullTable, bestFullRate.label))
	assert.Contains(t, cellsOf(t, docs, headlines(), "messages per second, from arrival to deletion"), "0.75")
	assert.Contains(t, cellsOf(t, docs, headlines(), "the same, if the id is kept for ever"), "0.62")
	assert.Contains(t, cellsOf(t, docs, headlines(), "the same, if the job has no id"), "0.50")
	assert.Contains(t, cellsOf(t, docs, headlines(), "the service's CPU time for such a message"), "2.00")

	var chart struct {
		Rects []struct {
			Width string `xml:"width,attr"`
		} `xml:"rect"`
	}
	require.NoError(t, xml.Unmarshal([]byte(readFile(t, docs, chartFile)), &chart))
	var lengths []float64
	for _, bar := range chart.Rects[1+3:] { // after the background and the legend of three sides
		lengths = append(lengths, parseNumber(bar.Width)/longestBar)
	}
	fullRatesWithIDs := []float64{0.75, 0.25, 1}
	assert.Equal(t, append(slices.Repeat([]float64{0.5, 0.25, 1}, len(lifeCosts)), fullRatesWithIDs...), lengths)
}

func TestSoakIsReportedByItsPhases(t *testing.T) {
	docs := copyOfDocs(t)
	const columns = "server_us,client_us,reference_us,writing_commits,rows_read,pages,wal_bytes,start_p50_ms," +
		"live_kb,tables_kb,indexes_kb,heap_kb,wal_file_kb"
	lines := []string{"minute,snapshot," + columns}
	for i, snapshot := range "000001100000" {
		value := fmt.Sprint(",", 100*(i+1))
		lines = append(lines, fmt.Sprintf("%d,%c%s", i+1, snapshot, strings.Repeat(value, strings.Count(columns, ",")+1)))
	}
	folder := t.TempDir()
	require.NoError(t, writeFile(filepath.Join(folder, "postgres.csv"), strings.Join(lines, "\n")))
	require.NoError(t, writeFile(filepath.Join(folder, "sqlite.csv"), strings.Join(lines[:11], "\n")))
	require.ErrorContains(t, reportSoak(folder, docs), "sqlite.csv is not of a whole soak")

	require.NoError(t, writeFile(filepath.Join(folder, "sqlite.csv"), strings.Join(lines, "\n")))
	require.NoError(t, reportSoak(folder, docs))
	assert.Equal(t, []string{"450", "650", "1,150", "2.56"}, cellsOf(t, docs, soakTables[0], "rows read"))
	var curves struct {
		Lines []struct{} `xml:"polyline"`
	}
	require.NoError(t, xml.Unmarshal([]byte(readFile(t, docs, curvesFile)), &curves))
	assert.Len(t, curves.Lines, 2*len(soakCurves))
}

func TestPartsAreChosenByNameOrGroup(t *testing.T) {
	choose := func(isSmokeTest bool, names ...string) (chosen []string) {
		parts, err := chooseParts(names, isSmokeTest)
		require.NoError(t, err)
		for _, p := range parts {
			chosen = append(chosen, p.name)
		}
		return chosen
	}
	assert.Len(t, choose(false), len(allParts))
	assert.Equal(t, []string{"jobs", "counts", "rounds-size", "heap", "idle", "shards"}, choose(false, "counted", "jobs"))
	assert.Equal(t, []string{"counts", "rounds-size", "heap", "idle"}, choose(true, "counted"))
	assert.Equal(t, []string{"shards"}, choose(true, "shards"))
	_, err := chooseParts([]string{"job"}, false)
	assert.ErrorContains(t, err, `"job" is none of`)
}
