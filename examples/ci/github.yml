# .github/workflows/deploy.yml, with a copy of github-action/ in .github/actions/temps.
# Secret of the repository: TEMPS_TOKEN, from `temps tokens create ci --role deployer --project my-app`.
# If the project is new, run `temps projects create my-app` before that.
name: deploy
on:
  push:
    branches: [main]
concurrency: deploy
jobs:
  deploy:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/temps
        with:
          packages: https://example.com/temps
          endpoints: n1.example.com:7400,n2.example.com:7400
          token: ${{ secrets.TEMPS_TOKEN }}
          project: my-app
          environment: staging
      # Run your tests against staging here.
      - uses: ./.github/actions/temps
        with:
          packages: https://example.com/temps
          endpoints: n1.example.com:7400,n2.example.com:7400
          token: ${{ secrets.TEMPS_TOKEN }}
          project: my-app
          from: ${{ github.sha }}
