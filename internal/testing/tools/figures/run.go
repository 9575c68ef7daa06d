package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

const serversFolder = "internal/testservers"

// binaryOf returns the file for the program or the tests in a folder of the repository.
func binaryOf(folder string) (string, error) {
	return filepath.Abs(filepath.Join(workFolder, "bin", strings.ReplaceAll(folder, "/", "-")))
}

// buildBinaries builds all that the parts run, so that no compiler takes the processor from a measurement.
func buildBinaries(ctx context.Context, parts []part) error {
	if err := build(ctx, serversFolder, "build"); err != nil {
		return err
	}
	isBuilt := map[string]bool{}
	for _, p := range parts {
		for _, r := range p.runs {
			if isBuilt[r.folder] {
				continue
			}
			isBuilt[r.folder] = true
			if err := build(ctx, r.folder, "test", "-c"); err != nil {
				return err
			}
		}
	}
	return nil
}

func build(ctx context.Context, folder string, command ...string) error {
	fmt.Println("building", folder)
	binary, err := binaryOf(folder)
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "go", append(command, "-o", binary)...)
	cmd.Dir = folder
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", folder, err, output)
	}
	return nil
}

// installPrograms runs a part's script. That is no step of buildBinaries, so a machine that lacks Python can measure the other parts.
func installPrograms(ctx context.Context, p part) error {
	if p.install == "" {
		return nil
	}
	fmt.Println("running", p.install)
	cmd := exec.CommandContext(ctx, p.install)
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s: %w", p.install, err)
	}
	return nil
}

// runWithServers lets testservers start new servers, and run this program again with -here. It shows the output, and keeps it in a file.
func runWithServers(ctx context.Context, p part, outputFile string) error {
	servers, err := binaryOf(serversFolder)
	if err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, servers, p.servers...)
	cmd.Args = append(cmd.Args, "--", self, "-here", fmt.Sprint("-smoke=", *isSmokeTest), p.name)
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) } // it must stop its servers
	var output strings.Builder
	cmd.Stdout = io.MultiWriter(os.Stdout, &output)
	cmd.Stderr = os.Stderr
	err = cmd.Run()
	if ctx.Err() != nil { // keep the output of the last whole run
		return ctx.Err()
	}
	return errors.Join(err, writeFile(outputFile, output.String()))
}

func runBenchmarks(ctx context.Context, parts []part) error {
	var failures error
	for _, p := range parts {
		for _, r := range p.runs {
			failures = errors.Join(failures, r.execute(ctx))
		}
	}
	return failures
}

func (r run) execute(ctx context.Context) error {
	binary, err := binaryOf(r.folder)
	if err != nil {
		return err
	}
	flags := r.flags
	if *isSmokeTest {
		flags += " " + r.smokeFlags // the last value of a flag counts
	}
	cmd := exec.CommandContext(ctx, binary, "-test.timeout=30m")
	cmd.Args = append(cmd.Args, strings.Fields(flags)...)
	cmd.Dir = r.folder
	cmd.Env = append(cmd.Environ(), r.env...)
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	began := time.Now()
	err = cmd.Run()
	fmt.Printf("%s %s took %v\n", r.folder, flags, time.Since(began).Round(time.Second))
	if err != nil {
		return fmt.Errorf("%s %s: %w", r.folder, flags, err)
	}
	return nil
}
