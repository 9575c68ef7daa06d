package servers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// condaMongo is the package of conda-forge with the oldest mongod that the library supports.
const condaMongo = "mongodb=8.0"

// startCondaMongod starts the mongod of conda-forge. It installs it first if necessary.
func startCondaMongod(ctx context.Context) (*server, error) {
	bin, err := installCondaMongo(ctx)
	if err != nil {
		return nil, err
	}
	return startMongodAt(ctx, filepath.Join(bin, "mongod"))
}

// installCondaMongo returns the directory of conda-forge's mongod and mongos.
func installCondaMongo(ctx context.Context) (string, error) {
	home, err := installConda(ctx, condaMongo, func(home string) []string {
		return []string{filepath.Join(home, "bin", "mongod"), "--version"}
	})
	if err != nil {
		return "", err
	}
	return filepath.Join(home, "bin"), nil
}

// installConda returns the directory of a package of conda-forge. The package works if the
// command that check returns succeeds.
func installConda(ctx context.Context, pkg string, check func(home string) []string) (string, error) {
	works := func(home string) bool {
		_, err := runProgram(ctx, nil, check(home)...)
		return err == nil
	}
	return installOnce(pkg, works, func(home string) error { return createCondaEnvironment(ctx, pkg, home) })
}

// createCondaEnvironment installs a package of conda-forge in the new directory home.
func createCondaEnvironment(ctx context.Context, pkg, home string) error {
	for _, name := range []string{"micromamba", "mamba", "conda"} {
		if conda, err := exec.LookPath(name); err == nil {
			_, err = runProgram(ctx, nil, conda, "create", "--yes", "--quiet", "--prefix", home,
				"--override-channels", "--channel", "conda-forge", pkg)
			return err
		}
	}
	return fmt.Errorf("micromamba, mamba or conda: %w", errAbsent)
}

// installOnce returns the directory of a package in the user's cache directory. If there is none
// that works, install creates a temporary one, which is renamed when it is complete. So concurrent
// or interrupted runs do no harm.
func installOnce(name string, works func(home string) bool, install func(home string) error) (home string, err error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	cache = filepath.Join(cache, "countersign")
	if home = filepath.Join(cache, name); works(home) {
		return home, nil
	}
	if err := os.MkdirAll(cache, 0o700); err != nil {
		return "", err
	}
	temporary, err := os.MkdirTemp(cache, "draft-")
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(temporary)) }()
	draft := filepath.Join(temporary, "package")
	if err := install(draft); err != nil {
		return "", err
	}
	if err := os.Rename(draft, home); err == nil || works(home) {
		return home, nil // if err is not nil, another run has installed it first
	}
	if err := os.RemoveAll(home); err != nil { // it is broken, for example because its Python is gone
		return "", err
	}
	return home, os.Rename(draft, home)
}
