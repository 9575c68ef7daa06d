package csgorm

import (
	"regexp"
	"slices"
)

var (
	wordBeforeBracket = regexp.MustCompile(`[^\s(),=<>]+\s*\(`)
	harmlessWord      = regexp.MustCompile(`(?i)^(?:select|from|join|on|using|where|having|and|or|not|in|any|all|exists|as|by|` +
		`count|sum|avg|min|max|lower|upper|coalesce|now)\s*\($`)
	intoWord = regexp.MustCompile(`(?i)\binto\b`)
)

// isPlainRead reports whether query is a SELECT that calls no function that may write.
func isPlainRead(query string) bool {
	mayCall := func(word string) bool { return !harmlessWord.MatchString(word) }
	return selectStart.MatchString(query) && !writingWord.MatchString(query) && !intoWord.MatchString(query) &&
		!slices.ContainsFunc(wordBeforeBracket.FindAllString(query, -1), mayCall)
}

// noteQuery is called before a statement that returns rows.
func (c *connection) noteQuery(query string) {
	if !c.mayHaveWritten.Load() && !isPlainRead(query) {
		c.mayHaveWritten.Store(true)
	}
}
