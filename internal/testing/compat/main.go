// Command compat reports changes that break programs written against a release: in the API of
// each module that users import, and in the verbs, flags and JSON fields of the command. It also
// compiles the nested modules of the releases since 8df8771 with the current library, and checks that the
// wire format of module remote has only grown. `make lint` runs it.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/countersign/countersign/internal/testing/release"
)

func main() {
	log.SetFlags(0)
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	current, err := release.Root(ctx)
	if err != nil {
		return err
	}
	errs := []error{compareWireFormat(ctx, current)}
	for _, commit := range []release.Commit{release.Fifth, release.Fourth, release.Third, release.Second} {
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
			if err := useLibrary(ctx, filepath.Join(released, module), current); err != nil {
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

// useLibrary lets a nested module use the library in another folder, and raises its other requirements to those of that library.
func useLibrary(ctx context.Context, module, library string) error {
	for _, args := range [][]string{
		{"mod", "edit", "-replace", "github.com/countersign/countersign=" + library},
		{"list", "-mod=mod", "-deps", "./..."},
	} {
		cmd := exec.CommandContext(ctx, "go", args...) //nolint:gosec // constants and a folder
		cmd.Dir = module
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("go %s in %s: %w\n%s", strings.Join(args, " "), module, err, out)
		}
	}
	return nil
}
