#!/usr/bin/env bash
# Builds the two images of the Containerfile from a release's archive, and pushes them. It needs
# buildah.
set -euo pipefail

usage() {
  cat >&2 << 'END'
usage: images.sh build VERSION PACKAGES IMAGES [FLAG OF buildah build ...]
       images.sh push VERSION IMAGES REPOSITORY

build  Checks this architecture's archive in the directory PACKAGES against SHA256SUMS there,
       builds both images from it, runs their program, and saves them in the directory IMAGES.
push   Pushes REPOSITORY:VERSION and REPOSITORY/etcd:VERSION, each as one manifest list of all
       architectures in IMAGES.
END
  exit 2
}

# Builds one image, and saves it only if its program starts and has the expected version.
build_image() {
  local name="$1" image container printed
  shift
  # With --layers, buildah 1.28 may reuse a cached image that has an earlier build's labels.
  buildah build --iidfile "$work/id" --label "org.opencontainers.image.version=$version" \
    "$@" "$work/quorate-$version"
  image="$(< "$work/id")"
  container="$(buildah from --pull-never "$image")"
  printed="$(buildah run "$container" /usr/bin/quorate --version)"
  buildah rm "$container" > /dev/null
  if [[ $printed != "quorate $version" ]]; then
    echo "the program in the image $name is not of version $version: $printed" >&2
    exit 1
  fi
  buildah push "$image" "oci-archive:$images/$name-$(uname -m).tar"
}

build() {
  local packages="$1" images="$2" archive
  shift 2
  archive="quorate-$version-linux-$(uname -m).tar.gz"
  # SHA256SUMS also lists files that are not needed here. An archive without a line in it fails.
  (cd "$packages" && awk -v name="$archive" '$2 == name' SHA256SUMS | sha256sum --check)
  tar --extract --file "$packages/$archive" --directory "$work"
  mkdir -p "$images"
  build_image quorate "$@"
  build_image etcd --target etcd "$@"
}

# Prints the ID of a new manifest list of one image's architectures.
manifest_list() {
  local name="$1" list file
  list="$(buildah manifest create "localhost/$name-list:$$")"
  # A command substitution does not inherit `set -e`, so a failure is returned explicitly.
  for file in "$images/$name"-*.tar; do
    buildah manifest add "$list" "oci-archive:$file" >&2 || return
  done
  echo "$list"
}

# The only tag is the version. A moving tag such as `latest` would upgrade a member at its next
# pull, outside the procedure of docs/book/upgrade.md.
push() {
  local images="$1" repository="$2" quorate etcd
  quorate="$(manifest_list quorate)"
  etcd="$(manifest_list etcd)"
  buildah manifest push --all --rm "$quorate" "docker://$repository:$version"
  buildah manifest push --all --rm "$etcd" "docker://$repository/etcd:$version"
}

(($# >= 4)) || usage
version="$2"
work="$(mktemp --directory)"
trap 'rm -rf "$work"' EXIT
case "$1" in
  build) build "${@:3}" ;;
  push) (($# == 4)) || usage; push "${@:3}" ;;
  *) usage ;;
esac
