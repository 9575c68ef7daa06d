package stepsql

import "strings"

// CutViews splits a SQLite step into the statements that create or drop views, and all others. Each of the former must begin a line,
// and only its last line of code may end with a semicolon.
//
// After each ADD COLUMN, SQLite parses the whole schema again, and most of that is views. So a new file gets its views last.
func CutViews(step string) (others, views string) {
	var otherLines, viewLines strings.Builder
	into := &otherLines
	for line := range strings.Lines(step) {
		if strings.HasPrefix(line, "CREATE VIEW ") || strings.HasPrefix(line, "DROP VIEW ") {
			into = &viewLines
		}
		into.WriteString(line)
		code, _, _ := strings.Cut(line, "--")
		if strings.HasSuffix(strings.TrimSpace(code), ";") {
			into = &otherLines
		}
	}
	return otherLines.String(), viewLines.String()
}
