// Command benchtable reads the output of go test -bench from standard input and prints a
// Markdown table of its ratios. A ratio is a metric whose unit begins with "x-".
package main

import (
	"bufio"
	"fmt"
	"os"
	"regexp"
	"strings"
)

func main() {
	fmt.Println("| benchmark | ratio | to |")
	fmt.Println("|---|---|---|")
	lines := bufio.NewScanner(os.Stdin)
	pkg := ""
	for lines.Scan() {
		if path, ok := strings.CutPrefix(lines.Text(), "pkg: "); ok {
			pkg = path[strings.LastIndex(path, "/")+1:]
		}
		for _, row := range rows(pkg, lines.Text()) {
			fmt.Println(row)
		}
	}
	if err := lines.Err(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// cores matches the suffix that package testing adds to a benchmark's name: the number
// of cores, as in -2.
var cores = regexp.MustCompile(`-\d+$`)

// rows returns a table row for each ratio in a line of the package's output.
func rows(pkg, line string) []string {
	fields := strings.Fields(line)
	if len(fields) < 4 || !strings.HasPrefix(fields[0], "Benchmark") {
		return nil
	}
	name := strings.TrimPrefix(cores.ReplaceAllString(fields[0], ""), "Benchmark")
	var table []string
	for i := 2; i+1 < len(fields); i += 2 {
		if to, ok := strings.CutPrefix(fields[i+1], "x-"); ok {
			table = append(table, fmt.Sprintf("| %s %s | %s | %s |", pkg, name, fields[i], to))
		}
	}
	return table
}
