package repeatable

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
)

// Build builds the tests of the current folder with further flags of the go command, and returns the program, which is in dir.
// It has the edited runtime if the caller has. dir must be empty.
func Build(dir string, buildFlags ...string) (string, error) {
	if isEdited != "" {
		return link(dir, buildFlags...)
	}
	return buildTests(dir, buildFlags...)
}

func buildTests(dir string, buildFlags ...string) (string, error) {
	program := filepath.Join(dir, "repeatable.test.exe")
	_, err := output(exec.Command("go", slices.Concat([]string{"test", "-c", "-vet=off", "-o", program}, buildFlags, []string{"."})...))
	return program, err
}

// link builds the tests of the current folder with the edited runtime, and returns the program, which is in dir.
//
// An overlay for the whole build would compile every package again, because all depend on the runtime. But the edits change nothing
// that an importer sees, and the linker checks that. So only the edited packages are compiled, and replace the others in the link.
func link(dir string, buildFlags ...string) (string, error) {
	list := slices.Concat([]string{"list", "-export", "-f", archiveFormat, "-deps", "-test"}, buildFlags, []string{"."})
	archives, err := listArchives(exec.Command("go", list...))
	if err != nil {
		return "", err
	}
	edited, err := compileEdited(dir)
	if err != nil {
		return "", err
	}
	maps.Copy(archives, edited)

	var config bytes.Buffer
	for path, archive := range archives {
		fmt.Fprintf(&config, "packagefile %s=%s\n", path, archive)
	}
	configFile := filepath.Join(dir, "importcfg")
	if err := os.WriteFile(configFile, config.Bytes(), 0o600); err != nil {
		return "", err
	}
	flags := fmt.Sprintf("-s -importcfg '%s' -X %s.isEdited=true", configFile, reflect.TypeFor[edit]().PkgPath())
	return buildTests(dir, append([]string{"-ldflags", flags}, buildFlags...)...)
}

// compileEdited returns the archives of the edited packages.
func compileEdited(dir string) (map[string]string, error) {
	goroot, err := output(exec.Command("go", "env", "GOROOT"))
	if err != nil {
		return nil, err
	}
	overlay, err := writeOverlay(dir, goroot)
	if err != nil {
		return nil, err
	}
	list := exec.Command(filepath.Join(goroot, "bin", "go"), "list", "-export", "-f", archiveFormat, "-overlay", overlay)
	list.Args = append(list.Args, editedPackages...)
	list.Dir = dir
	// A toolchain that Go has downloaded is in the module cache, whose files an overlay may not replace.
	list.Env = append(os.Environ(), "GOTOOLCHAIN=local", "GOMODCACHE="+filepath.Join(dir, "modules"))
	return listArchives(list)
}

const archiveFormat = "{{if .Export}}{{.ImportPath}}={{.Export}}{{end}}"

// listArchives runs go list with archiveFormat, and returns the archive of each import path.
func listArchives(list *exec.Cmd) (map[string]string, error) {
	listed, err := output(list)
	if err != nil {
		return nil, err
	}
	archives := map[string]string{}
	for line := range strings.Lines(listed) {
		name, archive, _ := strings.Cut(strings.TrimSpace(line), "=")
		path, _, isForTest := strings.Cut(name, " [")
		if isForTest || archives[path] == "" {
			archives[path] = archive
		}
	}
	return archives, nil
}

func output(cmd *exec.Cmd) (string, error) {
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", cmd, err, &stderr)
	}
	return strings.TrimSpace(string(out)), nil
}
