// Command compat reports changes that break programs written against the release: in the API of
// each module that users import, and in the verbs, flags and JSON fields of the command.
// `make lint` runs it.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/countersign/countersign/internal/testing/release"
)

func main() {
	log.SetFlags(0)
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) (err error) {
	current, err := release.Root(ctx)
	if err != nil {
		return err
	}
	released, err := os.MkdirTemp("", "countersign-release-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(released)) }()
	if err := release.Extract(ctx, release.Second, released); err != nil {
		return err
	}
	breaks, err := compareCommands(released, current)
	if err != nil {
		return err
	}
	for _, module := range releasedModules {
		found, err := compareModules(released, current, module)
		if err != nil {
			return err
		}
		breaks = append(breaks, found...)
	}
	if len(breaks) > 0 {
		return fmt.Errorf("these changes break programs of release %.7s:\n%s", release.Second, strings.Join(breaks, "\n"))
	}
	fmt.Printf("%d modules and the command are compatible with release %.7s\n", len(releasedModules), release.Second)
	return nil
}
