package backendtest

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/meta"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A rowCase is a row that has an expression in one column. The other columns are valid.
type rowCase struct {
	only   string // the database, if not both
	column string
	value  string
	want   string // what the job has for the column; "" is what it has without one
	rule   string // that the error names, in place of want
}

const (
	onBoth     = ""
	onPostgres = "postgres"
	onSQLite   = "sqlite"

	someParent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	someUUID   = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
	someTime   = "2130-01-31T08:00:00Z"
)

var rowCases = []rowCase{
	{onBoth, "kind", "''", "", "kind_is_not_empty"},
	{onBoth, "kind", "NULL", "", "kind"},
	{onBoth, "kind", "'" + jobstep.FlowTrigger("") + "'", "", "kind_is_not_empty"},
	{onBoth, "kind", "'" + occurrence.GiveUpTrigger("mail") + "'", "", "kind_is_not_reserved"},
	{onBoth, "kind", "'mail:GIVE-UP'", "mail:GIVE-UP", ""},

	{onBoth, "payload", `' {"b": 1.0, "a": "ü"} '`, ` {"b": 1.0, "a": "ü"} `, ""},
	{onBoth, "payload", "42", "42", ""},
	{onBoth, "payload", "NULL", "", "payload"},
	{onBoth, "payload", "''", "", "json"},
	{onBoth, "payload", "'{order: 1}'", "", "json"},
	{onBoth, "payload", `'{"a": 1, "a": 2}'`, "", "payload_has_unique_names"},
	{onBoth, "payload", `'[18446744073709551617]'`, "", "payload_has_exact_numbers"},
	{onBoth, "payload", `'[18446744073709551617.00]'`, "", "payload_has_exact_numbers"},
	{onSQLite, "payload", `'[0.1234567890123456789]'`, "", "payload_has_exact_numbers"},
	{onPostgres, "payload", `jsonb_build_object('net', 19.99 / 1.19, 'total', 19.90)`, `{"net": 16.798319327731093, "total": 19.90}`, ""},
	{onPostgres, "payload", `'[-0.1234567890123456789e-7, "0.1234567890123456789", 1.50000000000000000000, 9007199254740993]'`,
		`[-1.2345678901234567e-08, "0.1234567890123456789", 1.50000000000000000000, 9007199254740993]`, ""},
	{onPostgres, "payload", `'[0.1234567890123456789, -]'`, "", "json"},
	{onPostgres, "payload", `'{"b":1,  "a":2}'::json`, `{"b":1,  "a":2}`, ""},
	{onPostgres, "payload", `jsonb_build_object('total', 19.90)`, `{"total": 19.90}`, ""},
	{onPostgres, "payload", `'[3.602879701896399e+16, 0.30000000000000004]'`, `[3.602879701896399e+16, 0.30000000000000004]`, ""},
	{onPostgres, "payload", `'{}'::bytea`, "", "json"},
	{onSQLite, "payload", `CAST('{"a": "ü"}' AS BLOB)`, `{"a": "ü"}`, ""},
	{onSQLite, "payload", `json_object('total', 19.9)`, `{"total":19.9}`, ""},
	{onBoth, "payload", `'[0.33333333333333331]'`, `[0.3333333333333333]`, ""},
	{onSQLite, "payload", `x'00ff'`, "", "json"},
	{onSQLite, "payload", `'1' || char(0) || 'x'`, "", "payload_is_json"},
	{onSQLite, "payload", `x'22e922'`, "", "payload_is_unicode"}, // Latin-1
	{onSQLite, "payload", `x'22a33522'`, "", "payload_is_unicode"},

	{onBoth, "id", "'schedule/daily'", "", "id_is_not_reserved"},
	{onBoth, "id", "'Schedule/daily'", "Schedule/daily", ""},
	{onBoth, "id", "'" + jobstep.ChildID(strings.Repeat("0f", 32), "step") + "'", "", "id_is_not_reserved"},
	{onBoth, "id", "'countersign.child:mine/step'", "countersign.child:mine/step", ""},

	{onBoth, "priority", "0", "", ""},
	{onBoth, "priority", "'7'", "7", ""},
	{onBoth, "priority", "7.0", "7", ""},
	{onBoth, "priority", fmt.Sprint(occurrence.MaxPriority), fmt.Sprint(occurrence.MaxPriority), ""},
	{onBoth, "priority", fmt.Sprint(-occurrence.MaxPriority), fmt.Sprint(-occurrence.MaxPriority), ""},
	{onBoth, "priority", fmt.Sprint(occurrence.MaxPriority + 1), "", "priority_is_within_a_million"},
	{onBoth, "priority", fmt.Sprint(-occurrence.MaxPriority - 1), "", "priority_is_within_a_million"},
	{onSQLite, "priority", "''", "", ""},
	{onSQLite, "priority", "'high'", "", "priority_is_within_a_million"},
	{onSQLite, "priority", "1.5", "", "priority_is_within_a_million"},

	{onBoth, "run_at", "NULL", "", ""},
	{onBoth, "run_at", "'2130-01-31T09:00:00+01:00'", someTime, ""},
	{onBoth, "run_at", "'2130-01-31 08:00:00.125Z'", "2130-01-31T08:00:00.125Z", ""},
	{onBoth, "run_at", "'1970-01-01T00:00:00Z'", "1970-01-01T00:00:00Z", ""},
	{onBoth, "run_at", "'9999-12-31T23:59:59Z'", "9999-12-31T23:59:59Z", ""},
	{onBoth, "run_at", "'0001-01-01T00:00:00Z'", "", "time_is_in_the_years_1_to_9999"}, // the zero time of Go and C#
	{onPostgres, "run_at", "'2130-01-31T08:00:00.000001Z'", "2130-01-31T08:00:00.000001Z", ""},
	{onPostgres, "run_at", "'infinity'", "", "time_is_in_the_years_1_to_9999"},
	{onSQLite, "run_at", "''", "", ""},
	{onSQLite, "run_at", "'2130-01-31 08:00'", someTime, ""},
	{onSQLite, "run_at", "'2130-01-31'", "2130-01-31T00:00:00Z", ""},
	{onSQLite, "run_at", "5051750400", someTime, ""},
	{onSQLite, "run_at", "'5051750400.5'", "2130-01-31T08:00:00.5Z", ""},
	{onSQLite, "run_at", "5051750400000", "", "run_at_is_a_time"}, // milliseconds
	{onSQLite, "run_at", "julianday('now')", "", "run_at_is_a_time"},
	{onSQLite, "run_at", "'2130-02-30'", "", "run_at_is_a_time"},
	{onSQLite, "run_at", "'08:00'", "", "run_at_is_a_time"},
	{onSQLite, "run_at", "'tomorrow'", "", "run_at_is_a_time"},

	{onBoth, "delay", "'0'", "", ""},
	{onBoth, "delay", "'3600'", "1h0m0s", ""},
	{onBoth, "delay", "'-3600'", "-1h0m0s", ""},
	{onBoth, "delay, run_at", "'3600', '" + someTime + "'", "", "run_at_or_delay_but_not_both"},
	{onBoth, "run_at, delay", "'" + someTime + "', '0'", someTime, ""},
	{onPostgres, "delay", "interval '2 hours'", "2h0m0s", ""},
	{onPostgres, "delay", "'9000 years'", "", "time_is_in_the_years_1_to_9999"},
	{onPostgres, "delay", "3600", "", "interval"},
	{onSQLite, "delay", "''", "", ""},
	{onSQLite, "delay", "3600.25", "1h0m0s", ""},
	{onSQLite, "delay", "3e11", "", "time_is_in_the_years_1_to_9999"},
	{onSQLite, "delay", "'2 hours'", "", "delay_is_seconds"},

	{onBoth, "traceparent", "'" + someParent + "'", someParent + " ", ""},
	{onBoth, "traceparent, tracestate", "'" + someParent + "', 'shop=1'", someParent + " shop=1", ""},
	{onBoth, "traceparent, tracestate", "'" + someParent + "', '" + strings.Repeat("x", countersign.MaxTraceBytes+1) + "'", someParent + " ", ""},
	{onBoth, "traceparent", "'none'", "", ""},
	{onBoth, "traceparent", "7", "", ""},

	{onBoth, "meta", "'user=%FF&request=r-7'", "request=r-7&user=%FF", ""},
	{onBoth, "meta", "'long=" + strings.Repeat("x", 5000) + "&bad=%&request=r-7'", "request=r-7", ""},
	{onBoth, "meta", "7", "", ""},

	// Whoever sets the store's column gets past the checks, but must not leave a row that the store can't read.
	{onSQLite, "id, inserted_at", "x'01', 1", "", "inserted_at_is_set_by_the_store"},
	{onSQLite, "payload, inserted_at", "NULL, 1", "", "inserted_at_is_set_by_the_store"},
	{onSQLite, "priority, inserted_at", "'high', 1", "", "inserted_at_is_set_by_the_store"},
}

// nameCases are the cases that all columns with a name share. They also compare the limits in the SQL with those in Go.
func nameCases() (all []rowCase) {
	for _, column := range strings.Fields("kind id order_key unique_key limit_key tenant event_store cause") {
		longest, rule := strings.Repeat("ü", countersign.MaxIdentityBytes/2), column+"_has_at_most_512_bytes"
		if column == "cause" {
			longest, rule = strings.Repeat("ü", 4<<10), "cause_has_at_most_8_kib"
		}
		all = append(all,
			rowCase{onBoth, column, "'" + longest + "'", longest, ""},
			rowCase{onBoth, column, "'x" + longest + "'", "", rule},
			rowCase{onBoth, column, "9007199254740993", "9007199254740993", ""},
			rowCase{onBoth, column, "'007 £\ufffd\uffff'", "007 £\ufffd\uffff", ""},
			rowCase{onPostgres, column, "'" + someUUID + "'::uuid", someUUID, ""},
			rowCase{onSQLite, column, "42.0", "42", ""},
			rowCase{onSQLite, column, "0.5", "", "names_are_texts"},
			rowCase{onSQLite, column, "x'6162'", "", "names_are_texts"},
			rowCase{onSQLite, column, "'a' || char(0)", "", "names_are_texts"},
			rowCase{onSQLite, column, "CAST(x'e9' AS TEXT)", "", "names_are_texts"},
			rowCase{onSQLite, column, "CAST(x'a335' AS TEXT)", "", "names_are_texts"},
		)
		if column != "kind" {
			all = append(all, rowCase{onBoth, column, "''", "", ""})
		}
	}
	return all
}

func (n NewJobs) insertEachRow(t *testing.T) {
	cases := append(nameCases(), rowCases...)
	if _, err := n.SQL.ExecContext(t.Context(), "SELECT jsonb('1')"); err == nil { // since SQLite 3.45
		cases = append(cases, rowCase{onSQLite, "payload", `jsonb_object('a', jsonb_array(1, 'ü'))`, `{"a":[1,"ü"]}`, ""})
	}
	for _, c := range cases {
		if c.only == onBoth || (c.only == onPostgres) == n.isPostgres() {
			t.Run(fmt.Sprintf("%s=%.40s", c.column, c.value), func(t *testing.T) { n.insertRow(t, c) })
		}
	}
}

func (n NewJobs) insertRow(t *testing.T, c rowCase) {
	kind := rand.Text()
	columns, values := c.column, c.value
	first, _, _ := strings.Cut(c.column, ",")
	for column, value := range map[string]string{"kind": "'" + kind + "'", "payload": "'{}'"} {
		if column != first {
			columns += ", " + column
			values += ", " + value
		}
	}
	_, err := n.SQL.ExecContext(t.Context(), fmt.Sprintf("INSERT INTO %s (%s) VALUES (%s)", n.Name, columns, values))
	require.Empty(t, n.Take(t))
	if c.rule != "" {
		require.Error(t, err)
		assert.Contains(t, strings.ToLower(err.Error()), c.rule)
		return
	}
	require.NoError(t, err)

	scope := countersign.DefaultScope()
	switch first {
	case "kind":
		kind = c.want
	case "tenant":
		scope.Namespace = cmp.Or(c.want, scope.Namespace)
	case "event_store":
		scope.EventStore = cmp.Or(c.want, scope.EventStore)
	}
	jobs := n.jobsIn(t, scope, kind)
	require.Len(t, jobs, 1)
	switch {
	case first == "id" && c.want == "":
		assert.NotEmpty(t, jobs[0].IdempotencyID)
	case first != "tenant" && first != "event_store":
		assert.Equal(t, c.want, columnsOf(jobs[0])[first])
	}
}

// columnsOf returns what a job has got from each column.
func columnsOf(job occurrence.Occurrence) map[string]string {
	all := map[string]string{
		"kind": job.Trigger, "id": job.IdempotencyID, "payload": string(job.Payload), "cause": string(job.Cause),
		"order_key": job.OrderKey, "unique_key": job.UniqueKey, "limit_key": job.LimitKey, "meta": meta.Query(job.Meta),
	}
	if job.Priority != 0 {
		all["priority"] = fmt.Sprint(job.Priority)
	}
	if !job.NotBefore.IsZero() {
		all["run_at"] = job.NotBefore.UTC().Format(time.RFC3339Nano)
		all["delay"] = job.NotBefore.Sub(job.RecordedAt).Round(10 * time.Minute).String()
	}
	if trace := telemetry.Stored(job.Trace); trace.Parent != "" {
		all["traceparent"] = trace.Parent + " " + trace.State
	}
	return all
}
