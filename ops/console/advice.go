package console

import (
	"regexp"
	"slices"
	"strings"
)

// A recordTable is some records as a table shows them: what their notes have in common stands once, above the rows.
type recordTable struct {
	Advice []stateAdvice
	Rows   []record // their notes have only what Advice lacks
}

// A stateAdvice has the sentences that hold for each record of one kind in one state.
type stateAdvice struct {
	rowGroup
	Text string
}

// A rowGroup names the records that can share advice. A held flow needs other advice than a held job, for example.
type rowGroup struct{ State, Noun string }

func groupOf(r record) rowGroup {
	if r.IsFlow {
		return rowGroup{r.State, "flow"}
	}
	return rowGroup{r.State, r.KindName()}
}

// tableOf moves each sentence that all records of a group have from their notes to the advice. A record that is alone
// in its group keeps its note, which can be about nothing else than that record.
func tableOf(records []record) recordTable {
	table := recordTable{Rows: slices.Clone(records)}
	var groups []rowGroup // in the order of their first rows
	rowsOf := map[rowGroup][]*record{}
	for n, r := range table.Rows {
		group := groupOf(r)
		if rowsOf[group] == nil {
			groups = append(groups, group)
		}
		rowsOf[group] = append(rowsOf[group], &table.Rows[n])
	}
	for _, group := range groups {
		rows := rowsOf[group]
		shared := sharedSentences(rows)
		if len(rows) == 1 || len(shared) == 0 {
			continue
		}
		table.Advice = append(table.Advice, stateAdvice{group, strings.Join(shared, " ")})
		for _, row := range rows {
			own := slices.DeleteFunc(sentencesOf(row.Note), func(s string) bool { return slices.Contains(shared, s) })
			row.Note = strings.Join(own, " ")
		}
	}
	return table
}

// sharedSentences returns the sentences that the notes of all rows have.
func sharedSentences(rows []*record) []string {
	shared := sentencesOf(rows[0].Note)
	for _, row := range rows[1:] {
		own := sentencesOf(row.Note)
		shared = slices.DeleteFunc(shared, func(s string) bool { return !slices.Contains(own, s) })
	}
	return shared
}

// sentencePattern matches a sentence, and the space after it. A full stop in a quoted name doesn't end it.
var sentencePattern = regexp.MustCompile(`(?s)(?:"(?:[^"\\]|\\.)*"|.)+?(?:\. |$)`)

func sentencesOf(note string) []string {
	sentences := sentencePattern.FindAllString(note, -1)
	for n, s := range sentences {
		sentences[n] = strings.TrimSuffix(s, " ")
	}
	return sentences
}
