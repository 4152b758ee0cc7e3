# .forgejo/workflows/deploy.yml
# Secret of the repository: TEMPS_TOKEN, from `temps tokens create ci --role deployer --project my-app`.
# If the project is new, run `temps projects create my-app` before that.
name: deploy
on:
  push:
    branches: [main]
jobs:
  deploy:
    runs-on: docker
    steps:
      - uses: actions/checkout@v4
      - run: |
          curl -fsSL "$PACKAGES/install.sh" | sh -s -- --client --prefix "$HOME/.local" "$PACKAGES"
          export PATH="$HOME/.local/bin:$PATH"
          temps deploy my-app . -e staging
          # Run your tests against staging here.
          temps deploy my-app --from "$GITHUB_SHA" -y
        env:
          PACKAGES: https://example.com/temps
          TEMPS_ENDPOINTS: n1.example.com:7400,n2.example.com:7400
          TEMPS_TOKEN: ${{ secrets.TEMPS_TOKEN }}
