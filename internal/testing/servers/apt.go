package servers

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
)

// Debian runs this program to ask whether installing a package may start its service.
// Exit code 101 forbids it.
const (
	policyFile    = "/usr/sbin/policy-rc.d"
	policyProgram = "#!/bin/sh\nexit 101\n"
)

// installCluster installs the Postgres package and starts a cluster of our own. It does
// not start the package's service.
func installCluster(ctx context.Context) (*server, error) {
	if err := installDebianPackage(ctx, "postgresql"); err != nil {
		return nil, err
	}
	return startCluster(ctx)
}

func installDebianPackage(ctx context.Context, name string) error {
	if _, statErr := os.Stat("/etc/debian_version"); statErr != nil || os.Geteuid() != 0 {
		return fmt.Errorf("needs Debian and root: %w", errAbsent)
	}
	if _, lookErr := exec.LookPath("apt-get"); lookErr != nil {
		return fmt.Errorf("apt-get: %w", errAbsent)
	}
	return forbidServices(policyFile, func() error { return aptInstall(ctx, name) })
}

// aptInstall installs a package. It updates the package lists only if the installation
// fails without that.
func aptInstall(ctx context.Context, name string) error {
	// Another run may be installing packages now.
	const wait = "DPkg::Lock::Timeout=300"
	install := func() error {
		_, err := runProgram(ctx, nil, "env", "DEBIAN_FRONTEND=noninteractive",
			"apt-get", "-o", wait, "install", "-y", "--no-install-recommends", name)
		return err
	}
	if err := install(); err == nil || ctx.Err() != nil {
		return err
	}
	if _, err := runProgram(ctx, nil, "apt-get", "-o", wait, "update"); err != nil {
		return err
	}
	return install()
}

// forbidServices runs body and prevents installations from starting services meanwhile.
// If the machine already has a policy file, it stays unchanged.
func forbidServices(policy string, body func() error) (err error) {
	file, err := os.OpenFile(policy, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o755) //nolint:gosec // Debian runs it
	switch {
	case errors.Is(err, fs.ErrExist):
		return body()
	case err != nil:
		return err
	}
	defer func() { err = errors.Join(err, os.Remove(policy)) }()
	_, err = file.WriteString(policyProgram)
	if err = errors.Join(err, file.Close()); err != nil {
		return err
	}
	return body()
}
