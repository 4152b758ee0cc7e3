#!/bin/sh
# Installs Temps from packages made by scripts/package.
#
#   curl -fsSL URL/install.sh | sh -s -- URL
#   sh install.sh [--client] [--prefix DIRECTORY] [--signer PUBLIC-KEY] [URL-OR-DIRECTORY]
#
# Linux with glibc gets the full program. With dpkg and root privileges (by sudo, if need be) that is the Debian package,
# which has the service of a node. Other systems get the client. Archives are unpacked below /usr/local, or below ~/.local
# without these privileges. Nothing is installed whose checksum is not that in SHA256SUMS.
#
#   --client               install only the client
#   --prefix DIRECTORY     unpack the archive there
#   --signer PUBLIC-KEY    require that SHA256SUMS is signed with this SSH key, given as 'ssh-ed25519 AAAA...' or as a file
set -eu

# scripts/package fills these in: where the release is served, and the key that signed it.
release_url='@URL@'
release_signer=''

say() { printf '%s\n' "$*"; }
fail() {
    printf 'install.sh: %s\n' "$*" >&2
    exit 1
}

synopsis='usage: sh install.sh [--client] [--prefix DIRECTORY] [--signer PUBLIC-KEY] BASE, where BASE is the URL or the directory of the packages'
usage() { fail "$synopsis"; }

has() { command -v "$1" >/dev/null 2>&1; }

# get NAME: the file NAME of the base, into the temporary directory.
get() {
    case $base in
        http://* | https://*)
            if has curl; then
                curl -fsSL -o "$work/$1" "$base/$1" || fail "cannot download $base/$1"
            elif has wget; then
                wget -q -O "$work/$1" "$base/$1" || fail "cannot download $base/$1"
            else
                fail 'neither curl nor wget is installed; install one of them'
            fi
            ;;
        *)
            [ -f "$base/$1" ] || fail "there is no $base/$1"
            cp -- "$base/$1" "$work/$1"
            ;;
    esac
}

# choose BEFORE AFTER: the newest package in SHA256SUMS whose name is BEFORE, a version and AFTER.
choose() {
    package=$(sed -n "s/^[0-9a-f]\{64\}  \($1[0-9][0-9A-Za-z.~-]*$2\)\$/\1/p" "$work/SHA256SUMS" | sort -V | tail -n 1)
    [ -z "$package" ] || return 0
    hint=''
    [ "$client" = yes ] || hint='. To install only the client, pass --client.'
    fail "$base has no package for this machine: SHA256SUMS names no $1VERSION$2$hint"
}

sha256() { if has sha256sum; then sha256sum; else shasum -a 256; fi; }

# Checks the signature of SHA256SUMS, with the key from --signer or else with that of the release.
check_signature() {
    key=${signer:-$release_signer}
    [ -n "$key" ] || return 0
    # OpenSSH verifies signatures from version 8.1 on.
    if ! ssh-keygen -Y verify 2>&1 </dev/null | grep -q 'missing namespace'; then
        [ -z "$signer" ] || fail '--signer needs ssh-keygen of OpenSSH 8.1 or newer'
        say 'Checking only checksums. To check their signature too, install OpenSSH 8.1 or newer.'
        return
    fi
    get SHA256SUMS.sig
    printf 'temps %s\n' "$key" >"$work/signers"
    ssh-keygen -Y verify -f "$work/signers" -I temps -n temps-release -s "$work/SHA256SUMS.sig" <"$work/SHA256SUMS" >/dev/null 2>&1 ||
        fail "SHA256SUMS is not signed by $key. Nothing was installed."
    if [ -n "$signer" ]; then
        say 'SHA256SUMS is signed with the key from --signer.'
    else
        say "SHA256SUMS is signed with the key in this script. To prove who made the packages, pass the publisher's key with --signer."
    fi
}

# Gets the chosen package, and checks it.
get_package() {
    say "Getting $package from $base"
    get "$package"
    grep -qxF "$(sha256 <"$work/$package" | cut -d ' ' -f 1)  $package" "$work/SHA256SUMS" ||
        fail "$package is damaged: its checksum is not that in SHA256SUMS. Nothing was installed; try again."
}

install_debian() {
    choose temps_ "_$debian.deb"
    get_package
    # apt reads the package as another user.
    chmod 755 "$work"
    chmod 644 "$work/$package"
    # Standard input may be this very script, so nothing may ask. A changed configuration stays as it is.
    if has apt-get; then
        # Install nftables for the firewall explicitly. The package only recommends it, and some systems skip
        # recommendations.
        [ -e /usr/sbin/nft ] ||
            $as_root env DEBIAN_FRONTEND=noninteractive apt-get install -q -y nftables </dev/null || true
        $as_root env DEBIAN_FRONTEND=noninteractive apt-get install -q -y -o Dpkg::Options::=--force-confold \
            "$work/$package" </dev/null || fail "apt-get could not install $package"
    else
        $as_root dpkg --force-confold -i "$work/$package" </dev/null || fail "dpkg could not install $package"
    fi
    say ''
    say "Installed $(/usr/bin/temps --version)."
    say 'To run a node, set `advertise` and `bootstrap` (or `join`) in /etc/temps/server.toml, and then run:'
    say '  sudo systemctl enable --now temps'
    say 'To use a cluster that runs elsewhere:'
    say '  temps login HOST:7400 --token-stdin'
}

# Copies the unpacked package into the prefix. If that fails, the program that was installed before still works.
copy_files() {
    $as_root mkdir -p "$prefix/bin" || return
    # Copy only the contents, because a directory such as share/man may be a symbolic link, which cp would refuse.
    for directory in "$work"/files/share/*; do
        target=$prefix/share/${directory##*/}
        $as_root mkdir -p "$target" || return
        $as_root cp -RP "$directory/." "$target/" || return
    done
    # Rename each complete copy into place. This also works while the old program is running.
    partial=$prefix/bin/.temps-${work##*/}
    for program in "$work"/files/bin/*; do
        $as_root cp -RP "$program" "$partial" || return
        $as_root mv -f "$partial" "$prefix/bin/${program##*/}" || return
    done
}

install_files() {
    if [ "$system" = windows ]; then
        has unzip || fail 'there is no unzip, without which the package cannot be unpacked'
        choose temps-client- -windows-x86_64.zip
    elif [ "$client" = yes ]; then
        choose temps-client- "-$system-$machine.tar.gz"
    else
        choose temps- "-linux-$machine.tar.gz"
    fi
    get_package
    mkdir "$work/unpacked"
    case $package in
        *.zip) unzip -q "$work/$package" -d "$work/unpacked" ;;
        *) tar -xzf "$work/$package" -C "$work/unpacked" ;;
    esac || fail "cannot unpack $package"
    mv "$work"/unpacked/temps-* "$work/files"
    # It says itself which library is missing or too old.
    version=$("$work/files/bin/temps$suffix" --version 2>"$work/why") || {
        cat "$work/why" >&2
        [ "$client" = yes ] || fail 'the full program does not run here; it needs glibc 2.28 or newer. To install only the client, pass --client.'
        fail 'the program does not run here; build Temps from source on this system'
    }
    copy_files || fail "cannot write to $prefix; check its free space and its owner, or choose another --prefix"
    say ''
    say "Installed $version in $prefix."
    case :$PATH: in
        *":$prefix/bin:"*) ;;
        *) say "Add $prefix/bin to your PATH." ;;
    esac
    if [ "$client" = no ]; then
        say 'To try it on this machine:'
        say '  temps dev'
    fi
    say 'To use a cluster that runs elsewhere:'
    say '  temps login HOST:7400 --token-stdin'
}

main() {
    base='' prefix='' signer='' client=no suffix='' partial=''
    while [ $# -gt 0 ]; do
        case $1 in
            --prefix)
                [ $# -gt 1 ] || usage
                case $2 in
                    '' | /* | ?:*) prefix=$2 ;;
                    *) prefix=$PWD/$2 ;;
                esac
                shift
                ;;
            --signer)
                [ -n "${2:-}" ] || usage
                signer=$2
                [ ! -f "$signer" ] || signer=$(cat "$signer")
                case $signer in
                    *AAAA*) ;;
                    *) fail "--signer needs a public SSH key or its file, and $2 is neither" ;;
                esac
                shift
                ;;
            --client) client=yes ;;
            -h | --help) say "$synopsis" && exit ;;
            --prefix=* | --signer=*) fail "write a space after ${1%%=*}, instead of =" ;;
            -*) fail "there is no option $1; $synopsis" ;;
            *)
                [ -z "$base" ] || usage
                base=${1%/}
                ;;
        esac
        shift
    done
    base=${base:-$release_url}
    [ -n "$base" ] || usage

    case $(uname -s) in
        Linux) system=linux ;;
        Darwin) system=macos client=yes ;;
        MINGW* | MSYS* | CYGWIN*) system=windows client=yes suffix=.exe prefix=${prefix:-$HOME/.local} ;;
        *) fail "there are packages for Linux, macOS and Windows, not for $(uname -s)" ;;
    esac
    if [ "$client" = no ] && ! getconf GNU_LIBC_VERSION >/dev/null 2>&1; then
        say 'This system has no glibc, so it gets the client, which cannot run a node.'
        client=yes
    fi
    case $(uname -m) in
        x86_64 | amd64) machine=x86_64 debian=amd64 ;;
        aarch64 | arm64) machine=aarch64 debian=arm64 ;;
        *) fail "there are packages for x86_64 and aarch64, not for $(uname -m)" ;;
    esac
    has sha256sum || has shasum || fail 'there is no sha256sum, without which the packages cannot be checked'

    umask 022
    work=$(mktemp -d)
    trap 'rm -rf "$work"; [ -z "$partial" ] || $as_root rm -f "$partial"' EXIT
    trap 'exit 130' INT TERM
    get SHA256SUMS
    check_signature

    as_root=''
    may_be_root=yes
    if [ "$(id -u)" -ne 0 ]; then
        if has sudo; then as_root=sudo; else may_be_root=no; fi
    fi
    if [ -n "$prefix" ]; then
        as_root=''
        install_files
    elif [ "$may_be_root" = yes ] && [ "$client" = no ] && has dpkg; then
        install_debian
    elif [ "$may_be_root" = yes ]; then
        prefix=/usr/local
        install_files
    else
        prefix=$HOME/.local
        install_files
    fi
}

main "$@"
