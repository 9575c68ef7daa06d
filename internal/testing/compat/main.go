// Command compat reports changes that break programs written against a release: in the API of
// each module that users import, and in the verbs, flags and JSON fields of the command. It also
// compiles the nested modules of the releases since 8df8771 with the current library, and checks that the
// packages that their tests import are still there, and that the wire format of module remote has only grown. `make compat` runs it.
//
// By default the command compares with the newest release alone, which has passed the same comparison with the older
// ones. `make compat THOROUGH=1` compares with all.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strings"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release"
)

func main() {
	log.SetFlags(0)
	debug.SetGCPercent(300) // most of what a comparison allocates lives until its end
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	// Users get each module alone. The workspace in remote would also refuse -mod=mod.
	if err := os.Setenv("GOWORK", "off"); err != nil {
		return err
	}
	current, err := release.Root(ctx)
	if err != nil {
		return err
	}
	errs := []error{compareWireFormat(ctx, current)}
	releases := []release.Commit{release.Newest}
	if tier.IsThorough() {
		releases = release.Stable()
	}
	for _, commit := range releases {
		errs = append(errs, compareWith(ctx, commit, current))
	}
	return errors.Join(errs...)
}

func compareWith(ctx context.Context, commit release.Commit, current string) (err error) {
	released, err := os.MkdirTemp("", "countersign-release-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(released)) }()
	if err := release.Extract(ctx, commit, released); err != nil {
		return err
	}
	breaks, err := compareCommands(released, current)
	if err != nil {
		return err
	}
	modules, err := release.ImportedModules(released)
	if err != nil {
		return err
	}
	for _, module := range modules {
		way := fromSource
		// Users can upgrade the library alone. A module that does not compile with it fails the comparison.
		if module != "." && commit != release.Second {
			if err := useLibrary(ctx, released, current, module); err != nil {
				return err
			}
			way = fromCompiler
		}
		found, err := compareModules(released, current, module, way)
		if err != nil {
			return fmt.Errorf("release %s: %w", commit.Short(), err)
		}
		breaks = append(breaks, found...)
	}
	if len(breaks) > 0 {
		return fmt.Errorf("these changes break programs of release %s:\n%s", commit.Short(), strings.Join(breaks, "\n"))
	}
	fmt.Printf("%d modules and the command are compatible with release %s\n", len(modules), commit.Short())
	return nil
}

// useLibrary lets a released nested module use the current library, and raises its other requirements to those of that library.
func useLibrary(ctx context.Context, released, current, module string) error {
	const library = "github.com/countersign/countersign"
	// The version is part of the build cache's key. With its own, each release would compile the current library again.
	version, err := runGo(ctx, filepath.Join(current, module), "list", "-m", "-f", "{{.Version}}", library)
	if err != nil {
		return err
	}
	dir := filepath.Join(released, module)
	if _, err := runGo(ctx, dir, "mod", "edit", "-require", library+"@"+version, "-replace", library+"="+current); err != nil {
		return err
	}
	_, err = runGo(ctx, dir, "list", "-mod=mod", "-deps", "./...")
	return err
}

func runGo(ctx context.Context, dir string, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, "go", args...) //nolint:gosec // constants, a version and a folder
	cmd.Dir = dir
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("go %s in %s: %w\n%s", strings.Join(args, " "), dir, err, &stderr)
	}
	return strings.TrimSpace(string(out)), nil
}
