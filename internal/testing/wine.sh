#!/usr/bin/env bash
# Builds the quickstart and some tests for Windows, and runs them under Wine. make test-windows calls it in the top
# folder. Its arguments are those of go test, and only the output of go test goes to stdout.
set -euo pipefail

for program in wine wineserver x86_64-w64-mingw32-gcc; do
  if ! command -v "$program" >/dev/null; then
    echo "$program is missing: install Debian's wine, wine64 and gcc-mingw-w64-x86-64-win32, or your system's equivalents" >&2
    exit 1
  fi
done

# SQLite syncs each commit. So the files go into memory if it has 8 GiB free, as in the other stages.
if [ -z "${TMPDIR:-}" ] && [ -w /dev/shm ] && ! grep -q ' /dev/shm .*noexec' /proc/mounts &&
  [ "$(df -Pk /dev/shm | awk 'NR == 2 {print $4}')" -ge $((8 << 20)) ]; then
  folder=$(mktemp -d -p /dev/shm)
else
  folder=$(mktemp -d)
fi
# The overrides keep Wine from downloading Mono and Gecko, and from adding entries to the user's menus.
export WINEPREFIX=$folder/prefix WINEDEBUG=-all WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe='
export LC_ALL=C.UTF-8 # Wine encodes file names as the locale says
# wineserver ends only the processes of this prefix.
trap 'wineserver -k || true; wineserver -w || true; rm -rf "$folder"' EXIT
mkdir "$WINEPREFIX"
wineserver -p
wine wineboot -i >"$folder/boot.log" 2>&1 || { cat "$folder/boot.log" >&2; exit 1; }

# Go's runtime takes its random numbers from a library that Wine 8 lacks.
library=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
[ -e "$library" ] || x86_64-w64-mingw32-gcc -shared -o "$library" -x c - -ladvapi32 <<'C'
#include <windows.h>

BOOLEAN NTAPI SystemFunction036(PVOID buffer, ULONG length);

__declspec(dllexport) BOOL WINAPI ProcessPrng(PBYTE buffer, SIZE_T length) {
  return SystemFunction036(buffer, (ULONG)length);
}
C

# os.RemoveAll uses a call that Wine 8 lacks, so the clean-up of each t.TempDir would fail. An overlay makes it use the
# call for older versions of Windows. The clean-up then still finds a file that a test has left open.
# An overlay may not reach into the module cache, where a downloaded toolchain is. So Go gets its root through a link.
ln -s "$("${GO:-go}" env GOROOT)" "$folder/go"
printf 'package windows\n\nfunc init() { TestDeleteatFallback = true }\n' >"$folder/wine.go"
printf '{"Replace": {"%s": "%s"}}' "$folder/go/src/internal/syscall/windows/wine.go" "$folder/wine.go" >"$folder/overlay.json"

go_for_windows() {
  GOROOT=$folder/go GOTOOLCHAIN=local GOOS=windows GOARCH=amd64 CGO_ENABLED=0 \
    "$folder/go/bin/go" "$1" -overlay "$folder/overlay.json" -exec wine "${@:2}"
}

# The tests run as on a laptop: without servers, and in their usual form.
unset "${!COUNTERSIGN_TEST_@}"

status=0
# gotestsum counts each line on stderr as an error, so only a failure is printed.
go_for_windows run ./examples/quickstart >"$folder/quickstart.log" 2>&1 || { cat "$folder/quickstart.log" >&2; status=1; }
go_for_windows test "$@" || status=1
exit "$status"
