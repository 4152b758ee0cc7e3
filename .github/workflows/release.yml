# Makes a release when a tag such as v1.2.3 is pushed. docs/contributing/releasing.md describes the secrets.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Build and test the packages
        env:
          TEMPS_RELEASE_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}
        run: |
          # This job runs other people's code as root, so it gets a throwaway key.
          export TEMPS_RELEASE_KEY=$RUNNER_TEMP/throwaway-key
          ssh-keygen -q -t ed25519 -N '' -f "$TEMPS_RELEASE_KEY"
          git config --global --add safe.directory "$PWD"
          sudo --preserve-env=HOME,TEMPS_RELEASE_KEY,TEMPS_RELEASE_URL env "PATH=$PATH" ./scripts/release --tested "$GITHUB_REF_NAME"
      - name: Check that the recorded data is in the tagged commit
        run: git ls-files --error-unmatch "tests/released/${GITHUB_REF_NAME#v}"
      - name: Record the bundle digests that the other systems must match
        run: |
          sh dist/install.sh --client --prefix "$RUNNER_TEMP/client" dist
          PATH=$RUNNER_TEMP/client/bin:$PATH ./tests/client/smoke >"$RUNNER_TEMP/digests"
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist
      - uses: actions/upload-artifact@v4
        with:
          name: digests
          path: ${{ runner.temp }}/digests

  client:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: macos-15, platform: darwin-arm64 }
          - { runner: macos-15-intel, platform: darwin-x64 }
          - { runner: windows-2025, platform: win32-x64 }
          - { runner: ubuntu-22.04-arm, platform: linux-arm64 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
      - name: Install with install.sh
        run: |
          sh dist/install.sh --client --prefix "$HOME/client" dist
          PATH=$HOME/client/bin:$PATH ./tests/client/smoke | diff digests/digests -
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - name: Install with npm
        env:
          PLATFORM: ${{ matrix.platform }}
        run: |
          version=${GITHUB_REF_NAME#v}
          npm install --prefix "$HOME/npm" --ignore-scripts "./dist/temps-npm-$version.tgz" "./dist/temps-npm-$version-$PLATFORM.tgz"
          PATH=$HOME/npm/node_modules/.bin:$PATH ./tests/client/smoke | diff digests/digests -
      - name: Install with Homebrew
        if: runner.os == 'macOS'
        run: |
          brew tap-new --no-git local/temps
          # The release is not published yet, so the formula downloads from dist/.
          sed -E "s|url \".*/|url \"file://$PWD/dist/|" dist/temps.rb >"$(brew --repository local/temps)/Formula/temps.rb"
          brew install local/temps/temps
          brew test local/temps/temps
          ./tests/client/smoke | diff digests/digests -

  oldest-ubuntu:
    needs: build
    runs-on: ubuntu-22.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
      - name: Deploy to a cluster of the full program
        run: ./tests/client/run dist script

  publish:
    needs: [client, oldest-ubuntu]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
      - name: Sign with the release key
        env:
          SIGNING_KEY: ${{ secrets.RELEASE_KEY }}
        run: |
          printf '%s\n' "$SIGNING_KEY" | install -m 600 /dev/stdin "$RUNNER_TEMP/release-key"
          ./scripts/sign dist "$RUNNER_TEMP/release-key"
          rm "$RUNNER_TEMP/release-key"
      - name: Publish on GitHub
        working-directory: dist
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file NOTES.md \
            --prerelease="${{ contains(github.ref_name, '-') }}" temps* install.sh SHA256SUMS SHA256SUMS.sig
      - name: Publish on npm
        working-directory: dist
        env:
          NPM_TOKEN: ${{ secrets.NPM_TOKEN }}
          NPM_TAG: ${{ contains(github.ref_name, '-') && 'next' || 'latest' }}
        run: |
          if [ -z "$NPM_TOKEN" ]; then
            echo '::warning::The secret NPM_TOKEN is not set, so nothing was published on npm.'
            exit
          fi
          registry=$(npm config get registry)
          npm config set "${registry#https:}:_authToken" "$NPM_TOKEN"
          # The platform packages go first, so that the main package never lacks them.
          version=${GITHUB_REF_NAME#v}
          for package in "./temps-npm-$version"-*.tgz "./temps-npm-$version.tgz"; do
            npm publish --access public --tag "$NPM_TAG" "$package"
          done
