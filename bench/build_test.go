package bench

import (
	"crypto/rand"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"text/template"
)

// BenchmarkBuild measures what a worker on Postgres adds to the build of a program that already uses pgx and net/http. The times are
// the user time of the processor, with Go's default flags. Run it with -benchtime 1x.
//
// With -short it keeps your build cache and flags, so the times mean nothing.
func BenchmarkBuild(b *testing.B) {
	baseCache := b.TempDir()
	_, baseBytes := build(b, baseCache, "base")
	for _, program := range []string{"countersign", "river"} {
		b.Run(program, func(b *testing.B) {
			cache := b.TempDir() // a copy, so that neither library compiles anything for the other
			must(b, os.CopyFS(cache, os.DirFS(baseCache)))
			first, bytes := build(b, cache, program)
			afterEdit, _ := build(b, cache, program, "-overlay", editOf(b, program))
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(first, "s-first")
			b.ReportMetric(afterEdit, "s-edit")
			b.ReportMetric(float64(bytes-baseBytes)/1e6, "MB")
		})
	}
}

// build returns the seconds of user time, and the size of the binary.
func build(b *testing.B, cache, program string, flags ...string) (seconds float64, bytes int64) {
	b.Helper()
	binary := filepath.Join(b.TempDir(), program)
	cmd := exec.CommandContext(b.Context(), "go", "build", "-buildvcs=false", "-o", binary)
	cmd.Args = append(cmd.Args, flags...)
	cmd.Dir = filepath.Join("testdata", "build", program)
	if !testing.Short() {
		cmd.Env = append(cmd.Environ(), "GOCACHE="+cache, "GOFLAGS=", "GOGC=")
	}
	if output, err := cmd.CombinedOutput(); err != nil {
		b.Fatalf("%v: %s", err, output)
	}
	info, err := os.Stat(binary)
	must(b, err)
	return cmd.ProcessState.UserTime().Seconds(), info.Size()
}

// editOf returns a file for the flag -overlay, which adds a function to a program.
func editOf(b *testing.B, program string) string {
	b.Helper()
	original, err := filepath.Abs(filepath.Join("testdata", "build", program, "main.go"))
	must(b, err)
	source, err := os.ReadFile(original)
	must(b, err)
	edited := filepath.Join(b.TempDir(), "main.go")
	must(b, os.WriteFile(edited, append(source, "\nfunc edited() {}\n"...), 0o600))
	overlay, err := json.Marshal(map[string]map[string]string{"Replace": {original: edited}})
	must(b, err)
	file := filepath.Join(b.TempDir(), "overlay.json")
	must(b, os.WriteFile(file, overlay, 0o600))
	return file
}

// BenchmarkBuildOfTypes measures packages that use the generic API with many types of their own. Go compiles that API again for each
// type, after each edit. The time is the user time of the processor for such an edit, with Go's default flags. The size is that of
// the package's machine code, before the linker drops what nobody calls. Run it with -benchtime 1x.
//
// With -short it keeps your flags, so the times mean nothing.
func BenchmarkBuildOfTypes(b *testing.B) {
	packages := []struct {
		name  string
		count int
	}{{"kinds", 30}, {"flows", 10}, {"hosts", 10}, {"answers", 10}}
	for _, p := range packages {
		b.Run(p.name, func(b *testing.B) {
			compile(b, p.name, p.count) // so that its imports are in the cache
			seconds, archive := compile(b, p.name, p.count)
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(seconds, "s-edit")
			b.ReportMetric(float64(machineCodeBytes(b, archive))/1e3, "kB")
		})
	}
}

// compile builds the package of a template, with count repetitions of its body. It returns the seconds of user time, and the file.
func compile(b *testing.B, name string, count int) (seconds float64, archive string) {
	b.Helper()
	layout, err := template.ParseFiles(filepath.Join("testdata", "build", "types", name+".tmpl"))
	must(b, err)
	var source strings.Builder
	must(b, layout.Execute(&source, count))
	source.WriteString("// " + rand.Text() + "\n") // an edit that no cache knows
	folder := b.TempDir()
	file := filepath.Join(folder, name+".go")
	must(b, os.WriteFile(file, []byte(source.String()), 0o600))

	archive = filepath.Join(folder, name+".a")
	cmd := exec.CommandContext(b.Context(), "go", "build", "-buildvcs=false", "-o", archive, file)
	if !testing.Short() {
		cmd.Env = append(cmd.Environ(), "GOFLAGS=", "GOGC=")
	}
	if output, err := cmd.CombinedOutput(); err != nil {
		b.Fatalf("%v: %s", err, output)
	}
	return cmd.ProcessState.UserTime().Seconds(), archive
}

// machineCodeBytes returns the size of all functions in a compiled package.
func machineCodeBytes(b *testing.B, archive string) (total int) {
	b.Helper()
	symbols, err := exec.CommandContext(b.Context(), "go", "tool", "nm", "-size", archive).Output()
	must(b, err)
	for line := range strings.Lines(string(symbols)) {
		if fields := strings.Fields(line); len(fields) > 3 && strings.EqualFold(fields[2], "T") { // address, size, kind, name
			size, err := strconv.Atoi(fields[1])
			must(b, err)
			total += size
		}
	}
	return total
}
